// Macros that other headers leave behind: Qt, windows.h, X11, macOS and compilers in their GNU modes.
#define slots
#define signals public
#define emit
#define foreach for
#define forever for (;;)
#define min(a, b) ((a) < (b) ? (a) : (b))
#define max(a, b) ((a) > (b) ? (a) : (b))
#define ERROR 0
#define DELETE 1
#define IN
#define OUT
#define interface struct
#define small char
#define near
#define far
#define unix 1
#define linux 1
#define None 0L
#define Status int
#define Bool int
#define True 1
#define False 0
#define Always 2
#define Success 0
#define check(assertion)
#define require(assertion, label)
#define verify(assertion)

#include <redis_lock/lock.hpp>
// The other headers come later: see member_pointers.hpp.
#include <redis_lock/async.hpp>
#include <redis_lock/redis_lock.hpp>
#include <redis_lock/testing.hpp>

#ifndef slots
#error "the macros of the program are gone"
#endif
static_assert(max(1, 2) == 2);
