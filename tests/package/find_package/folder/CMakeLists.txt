# Calls find_package() again, as sibling folders of a project do.
find_package(redis_lock 2.0 REQUIRED)
add_executable(consumer_in_${folder} ../../main.cpp)
target_link_libraries(consumer_in_${folder} PRIVATE redis_lock::compiled)
