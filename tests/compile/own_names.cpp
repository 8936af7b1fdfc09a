// lock.hpp declares no other lock class, so a program may use those names for its own classes.

#include <redis_lock/lock.hpp>

using namespace redis_lock;

struct FakeLock {};
struct MultiLock {};
struct QuorumLock {};
struct ReadLock {};
struct Semaphore {};
struct SharedLock {};

void use(Lock&, FakeLock&, MultiLock&, QuorumLock&, ReadLock&, Semaphore&, SharedLock&);

// In C++17, redis_lock.hpp leaves the name Leader to the program.
#include <redis_lock/redis_lock.hpp>

struct Leader {};

void use(Leader&);

// A forward declaration is valid in C++17, too.
#include <redis_lock/leader.hpp>

namespace redis_lock {
class Leader;
}  // namespace redis_lock

void use(redis_lock::Leader&);
