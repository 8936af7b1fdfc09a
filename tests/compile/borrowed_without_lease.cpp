// Must not compile, and the compiler's message must show how to name the lease. LOCK is the class.

#include <redis_lock/testing.hpp>

#ifdef LOCK
void construct(redisContext* context) { redis_lock::LOCK lock{context, "name"}; }
#endif
