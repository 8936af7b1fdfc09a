# The same cases run on the classes of redis_lock and on those of std, which serve as the reference.
# Over TLS, they leave out borrowed connections, whose TLS needs hiredis 1.
redis_lock_test(redis_lock_conformance_test
  FRAMEWORK catch2 LABEL conformance QUICK TIMEOUT 120 UNITY SOURCES conformance_test.cpp shared_conformance_test.cpp
  OVER_TLS ~*Borrowing*)
redis_lock_test(redis_lock_semaphore_conformance_test
  FRAMEWORK catch2 LABEL conformance QUICK SOURCES semaphore_conformance_test.cpp TIMEOUT 120 OVER_TLS *)
