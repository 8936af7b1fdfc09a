#pragma once

// Makes the file that includes this header first look like an object file of version 1.2.3.

#include <redis_lock/version.hpp>

#undef REDIS_LOCK_VERSION
#define REDIS_LOCK_VERSION 10203
