# The libFuzzer programs, which the preset asan builds with clang and its sanitizers. Each program
# has two tests with the label "fuzz":
#   fuzz.<target>.corpus   runs each input in corpus/<target> once
#   fuzz.<target>.search   fuzzes for a few seconds, and keeps new inputs in the build folder
if(NOT CMAKE_CXX_COMPILER_ID STREQUAL "Clang")
  message(FATAL_ERROR "REDIS_LOCK_FUZZ needs clang, whose libFuzzer is used")
endif()

set(REDIS_LOCK_FUZZ_SECONDS 10 CACHE STRING "How long each fuzz test searches")
set(REDIS_LOCK_FUZZ_SEED 1 CACHE STRING "The seed of each search; 0 draws a new one for each run")

# Optimised targets try about six times as many inputs, but take a minute longer to compile.
set(optimisation -O0)
if(REDIS_LOCK_FUZZ_SECONDS GREATER_EQUAL 60)
  set(optimisation -O1)
endif()

# redis_lock_fuzz_test(<target> DICTIONARY <file> LONGEST <bytes>)
function(redis_lock_fuzz_test target)
  cmake_parse_arguments(PARSE_ARGV 1 arg "" "DICTIONARY;LONGEST" "")
  set(program redis_lock_${target}_fuzz)
  set(corpus ${CMAKE_CURRENT_SOURCE_DIR}/corpus/${target})
  set(finds ${CMAKE_CURRENT_BINARY_DIR}/${target})
  math(EXPR timeout "${REDIS_LOCK_FUZZ_SECONDS} + 60")
  file(MAKE_DIRECTORY ${finds})

  add_executable(${program} ${target}_fuzz.cpp)
  target_compile_options(${program} PRIVATE ${optimisation} -fsanitize=fuzzer,address,undefined
    -fno-sanitize-recover=all)
  target_link_options(${program} PRIVATE -fsanitize=fuzzer,address,undefined)
  target_link_libraries(${program} PRIVATE
    redis_lock::redis_lock redis_lock_warnings redis_lock_test_support)

  add_test(NAME fuzz.${target}.corpus
    COMMAND ${program} -runs=0 -timeout=10 -rss_limit_mb=2048
      -artifact_prefix=${CMAKE_CURRENT_BINARY_DIR}/ ${corpus})
  add_test(NAME fuzz.${target}.search
    COMMAND ${program} -max_total_time=${REDIS_LOCK_FUZZ_SECONDS} -seed=${REDIS_LOCK_FUZZ_SEED}
      -timeout=10 -rss_limit_mb=2048
      -max_len=${arg_LONGEST} -dict=${CMAKE_CURRENT_SOURCE_DIR}/${arg_DICTIONARY} -print_final_stats=1
      -artifact_prefix=${CMAKE_CURRENT_BINARY_DIR}/ ${finds} ${corpus})
  set_tests_properties(fuzz.${target}.corpus PROPERTIES LABELS fuzz TIMEOUT 60)
  set_tests_properties(fuzz.${target}.search PROPERTIES LABELS fuzz TIMEOUT ${timeout})
endfunction()

redis_lock_fuzz_test(endpoint DICTIONARY uri.dict LONGEST 256)
redis_lock_fuzz_test(reply DICTIONARY resp.dict LONGEST 1024)
