# Programs that use redis_lock from Meson: an installed one, and the folder subprojects/redis_lock.
project('consumer', 'cpp')
add_project_arguments('-std=c++23', language: 'cpp')  # cpp_std of Meson 1.0 does not know C++23
executable('installed', 'main.cpp', dependencies: dependency('redis_lock', version: '>=2.0'))

cmake = import('cmake')
options = cmake.subproject_options()
options.add_cmake_defines({
  'REDIS_LOCK_BUILD_TESTS': false, 'REDIS_LOCK_BUILD_EXAMPLES': false, 'REDIS_LOCK_BUILD_COMMAND': false})
redis_lock = cmake.subproject('redis_lock', options: options).dependency('redis_lock')
executable('subproject', 'main.cpp', dependencies: redis_lock)
