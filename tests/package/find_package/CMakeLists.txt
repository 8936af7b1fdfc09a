cmake_minimum_required(VERSION 4.4)
project(find_package_consumer LANGUAGES CXX)

foreach(folder IN ITEMS one_folder another_folder)
  add_subdirectory(folder ${folder})
endforeach()

if(EXPECT_TLS)
  find_package(redis_lock 2.0 REQUIRED COMPONENTS tls)
else()
  find_package(redis_lock 2.0 REQUIRED)
endif()

add_executable(consumer ../main.cpp)
target_link_libraries(consumer PRIVATE redis_lock::redis_lock)
if(TARGET redis_lock::tls)
  target_link_libraries(consumer PRIVATE redis_lock::tls)
endif()

add_executable(consumer_of_compiled ../main.cpp)
target_link_libraries(consumer_of_compiled PRIVATE redis_lock::compiled)
