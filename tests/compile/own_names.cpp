// lock.hpp declares no other lock class, so a program may use those names for its own classes.

#include <redis_lock/lock.hpp>

using namespace redis_lock;

struct FakeLock {};
struct Leader {};
struct MultiLock {};
struct QuorumLock {};
struct ReadLock {};
struct Semaphore {};
struct SharedLock {};

void use(Lock&, FakeLock&, Leader&, MultiLock&, QuorumLock&, ReadLock&, Semaphore&, SharedLock&);
