// Must compile with each thread model of MinGW, although <pthread.h> comes first.

#include <pthread.h>

#include <redis_lock/detail/base/system_condition.hpp>

#if defined(MODEL_win32) == defined(REDIS_LOCK_HAS_POSIX_THREADS)
#error "the library has detected the wrong thread model"
#endif
