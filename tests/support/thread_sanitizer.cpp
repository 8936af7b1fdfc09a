// What ThreadSanitizer has to know in every test; part of no other build.

#if defined(__has_feature)
#if __has_feature(thread_sanitizer)
#define REDIS_LOCK_TEST_THREAD_SANITIZER
#endif
#elif defined(__SANITIZE_THREAD__)
#define REDIS_LOCK_TEST_THREAD_SANITIZER
#endif

#ifdef REDIS_LOCK_TEST_THREAD_SANITIZER
extern "C" {
const char* __tsan_default_options();       // NOLINT: the names are the sanitizer's
const char* __tsan_default_suppressions();  // NOLINT

/// By default, ThreadSanitizer ends the child of a multi-threaded process if the child starts a
/// thread. It also sleeps for a second at exit, while threads run whose static locks are destroyed.
const char* __tsan_default_options() { return "die_after_fork=0:atexit_sleep_ms=0"; }  // NOLINT

/// The reference count of an exception that a future passes between threads is inside libstdc++,
/// which is not instrumented. Nor is libcrypto, which publishes the parsed extensions of a shared
/// certificate with an atomic flag.
const char* __tsan_default_suppressions() {  // NOLINT
  return "race:std::__exception_ptr::exception_ptr::_M_release\n"
         "called_from_lib:libcrypto.so\n";
}
}
#endif
