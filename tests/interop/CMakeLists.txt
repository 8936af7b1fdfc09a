# Tests in which C++ and Python processes share locks. They prefer Debian's Python, which has
# redis-py (python3-redis); another Python on the PATH often lacks it. Without redis-py, the tests
# fail and say so.
find_program(REDIS_LOCK_PYTHON python3 PATHS /usr/bin NO_DEFAULT_PATH DOC "A Python with redis-py, for the tests")
find_program(REDIS_LOCK_PYTHON python3)
redis_lock_test(redis_lock_interop_test FRAMEWORK gtest LABEL interop TIMEOUT 120 SOURCES interop_test.cpp)
target_compile_definitions(redis_lock_interop_test PRIVATE
  "REDIS_LOCK_PYTHON=\"${REDIS_LOCK_PYTHON}\"" "REDIS_LOCK_PEER=\"${CMAKE_CURRENT_SOURCE_DIR}/peer.py\"")
