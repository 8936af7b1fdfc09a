# The fault campaign. Worker processes contend for locks, a fault injector (the nemesis) disturbs them and their
# servers, and a checker reads the history of all operations. run.sh starts a long run.

add_library(redis_lock_campaign_checker OBJECT checker.cpp check_exclusion.cpp check_tokens.cpp check_updates.cpp
  check_waits.cpp check_left_behind.cpp check_jobs.cpp check_leases.cpp check_resources.cpp timeline.cpp)
set_target_properties(redis_lock_campaign_checker PROPERTIES UNITY_BUILD ON
  CXX_STANDARD 17 CXX_STANDARD_REQUIRED ON CXX_EXTENSIONS OFF)
target_link_libraries(redis_lock_campaign_checker PRIVATE redis_lock_warnings)
redis_lock_test(redis_lock_campaign_checker_test
  FRAMEWORK gtest LABEL faults UNITY
  SOURCES checker_test.cpp history_test.cpp $<TARGET_OBJECTS:redis_lock_campaign_checker>)

# The runs take minutes, so only a Release build has them as tests. Other builds can still build the targets.
if(CMAKE_BUILD_TYPE STREQUAL "Release")
  set(run_campaign TRUE)
  set(optional "")
else()
  set(run_campaign FALSE)
  set(optional EXCLUDE_FROM_ALL)
endif()

# This library is preloaded into redis-server, which has no sanitizer runtime.
add_library(redis_lock_wall_clock MODULE ${optional} wall_clock.cpp)
set_target_properties(redis_lock_wall_clock PROPERTIES
  CXX_STANDARD 17 CXX_STANDARD_REQUIRED ON CXX_EXTENSIONS OFF)
target_link_libraries(redis_lock_wall_clock PRIVATE redis_lock_warnings)
target_compile_options(redis_lock_wall_clock PRIVATE -fno-sanitize=all)
target_link_options(redis_lock_wall_clock PRIVATE -fno-sanitize=all)

# The two programs differ only in campaign.cpp, and in the compiled library that they link.
add_library(redis_lock_campaign_parts OBJECT ${optional} worker.cpp servers.cpp)
set_target_properties(redis_lock_campaign_parts PROPERTIES UNITY_BUILD ON
  CXX_STANDARD 20 CXX_STANDARD_REQUIRED ON CXX_EXTENSIONS OFF)
target_include_directories(redis_lock_campaign_parts PRIVATE ../..)
target_link_libraries(redis_lock_campaign_parts PRIVATE redis_lock::compiled redis_lock_warnings)

function(redis_lock_campaign name)
  add_executable(redis_lock_${name} ${optional} campaign.cpp
    $<TARGET_OBJECTS:redis_lock_campaign_parts> $<TARGET_OBJECTS:redis_lock_campaign_checker>)
  set_target_properties(redis_lock_${name} PROPERTIES
    OUTPUT_NAME ${name} CXX_STANDARD 20 CXX_STANDARD_REQUIRED ON CXX_EXTENSIONS OFF)
  target_link_libraries(redis_lock_${name} PRIVATE ${ARGN} redis_lock_warnings redis_lock_test_support)
  target_compile_definitions(redis_lock_${name} PRIVATE
    REDIS_LOCK_WALL_CLOCK_LIBRARY="$<TARGET_FILE:redis_lock_wall_clock>")
  add_dependencies(redis_lock_${name} redis_lock_wall_clock)
endfunction()

redis_lock_campaign(campaign redis_lock::compiled)

# The checker must find two deliberate mistakes: readers ignore the writer gate, and a Semaphore grants one permit too
# many. sed writes them over the scripts in a copy of the compiled library, with texts of the same length. The digests
# do not change. No server knows these digests, so the library always sends the changed texts.
set(faulty_library ${CMAKE_CURRENT_BINARY_DIR}/libredis_lock_faulty.a)
add_custom_command(OUTPUT ${faulty_library} DEPENDS redis_lock_compiled VERBATIM
  COMMAND ${CMAKE_COMMAND} -E copy $<TARGET_FILE:redis_lock_compiled> ${faulty_library}
  COMMAND ${CMAKE_COMMAND} -E env LC_ALL=C sed -i
    -e "s/if KEYS.3. and redis.call('GET', KEYS.3.) then return {0/if KEYS[3] and false                      then return {0/"
    -e "s/redis.call('ZCARD', KEYS.1.) >= tonumber/redis.call('ZCARD', KEYS[1]) >  tonumber/" ${faulty_library})
add_custom_target(redis_lock_faulty DEPENDS ${faulty_library})
redis_lock_campaign(faulty_campaign ${faulty_library} redis_lock::redis_lock)
add_dependencies(redis_lock_faulty_campaign redis_lock_faulty)
target_compile_definitions(redis_lock_faulty_campaign PRIVATE REDIS_LOCK_SEPARATE_COMPILATION)
target_compile_definitions(redis_lock_faulty_campaign PRIVATE REDIS_LOCK_FAULTY_PROTOCOL)

# These runs have fixed seeds, so that they inject the same faults every time. run.sh draws new seeds.
if(run_campaign)
  add_test(NAME campaign.short COMMAND redis_lock_campaign --seconds 60 --seed 1)
  # The run mostly sleeps. Its high COST makes CTest start it first, so that it overlaps with the other tests.
  set_tests_properties(campaign.short PROPERTIES LABELS campaign TIMEOUT 300 COST 1000)
  add_test(NAME campaign.finds_faulty_protocol COMMAND redis_lock_faulty_campaign --seconds 5 --seed 1)
  set_tests_properties(campaign.finds_faulty_protocol PROPERTIES LABELS campaign TIMEOUT 120)
  foreach(servers sentinel cluster quorum)
    add_test(NAME campaign.${servers}
      COMMAND redis_lock_campaign --servers ${servers} --seconds 25 --seed 1)
    # Each of these runs starts up to ten servers, so RESOURCE_LOCK lets only one run at a time.
    set_tests_properties(campaign.${servers} PROPERTIES
      LABELS campaign TIMEOUT 300 COST 900 RESOURCE_LOCK many_servers)
  endforeach()
endif()
