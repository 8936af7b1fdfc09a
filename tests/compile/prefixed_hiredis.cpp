// The copy of hiredis in the source of Redis has a prefix on the names of its strings, as in
// hi_sdslen(). This file gives the installed hiredis that prefix, and forbids other string names.

#define sdslen hi_sdslen
#define sdsavail hi_sdsavail
#define sdssetlen hi_sdssetlen
#include <hiredis/hiredis.h>
#undef sdslen
#undef sdsavail
#undef sdssetlen
#ifndef HI_SDS_HDR
#define HI_SDS_HDR
#endif
#pragma GCC poison sds sdsalloc sdscatlen sdsclear sdsempty sdsfree sdsinclen sdsnewlen sdsrange

#include <redis_lock/client.hpp>
// The other headers come later: see member_pointers.hpp.
#include <redis_lock/async.hpp>
#include <redis_lock/redis_lock.hpp>
#include <redis_lock/testing.hpp>
