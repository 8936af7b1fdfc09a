include(CheckIncludeFileCXX)

# The same cases run on the classes of redis_lock and on those of std, which serve as the reference.
# Over TLS, they leave out borrowed connections, whose TLS needs hiredis 1.
redis_lock_test(redis_lock_conformance_test
  FRAMEWORK catch2 LABEL conformance QUICK TIMEOUT 120 UNITY SOURCES conformance_test.cpp shared_conformance_test.cpp
  OVER_TLS ~*Borrowing*)
check_include_file_cxx(semaphore REDIS_LOCK_HAVE_STD_SEMAPHORE -std=c++20)
if(REDIS_LOCK_HAVE_STD_SEMAPHORE)  # not with g++ 10
  redis_lock_test(redis_lock_semaphore_conformance_test
    FRAMEWORK catch2 LABEL conformance QUICK SOURCES semaphore_conformance_test.cpp CXX_STANDARD 20 TIMEOUT 120
    OVER_TLS *)
endif()
