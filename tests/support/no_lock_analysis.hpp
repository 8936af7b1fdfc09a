#pragma once

/// Turns off clang's thread-safety analysis, because tests deliberately lock twice, or unlock in
/// another function or thread. Include this file after <redis_lock/redis_lock.hpp>. tests/compile
/// checks that the analysis understands Lock.
#ifdef __clang__
#pragma clang diagnostic ignored "-Wthread-safety-analysis"
#endif
