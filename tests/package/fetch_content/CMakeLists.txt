cmake_minimum_required(VERSION 4.4)
project(fetch_content_consumer LANGUAGES CXX)

# A user writes GIT_REPOSITORY and GIT_TAG here; the checkout at hand needs no network.
include(FetchContent)
FetchContent_Declare(redis_lock SOURCE_DIR ${CMAKE_CURRENT_SOURCE_DIR}/../../..)
FetchContent_MakeAvailable(redis_lock)

add_executable(consumer ../main.cpp)
target_link_libraries(consumer PRIVATE redis_lock::compiled)
