# The stage `databases`: the recipes whose SQL the pages show, on PostgreSQL and MariaDB. Only the
# target redis_lock_databases_test builds these tests, and only `ctest -C Databases` runs them.
find_package(PkgConfig QUIET)
if(PKG_CONFIG_FOUND)
  pkg_check_modules(sql_clients QUIET IMPORTED_TARGET libpq libmariadb)
endif()
if(NOT sql_clients_FOUND)
  redis_lock_left_out("the recipes on database servers" "their clients (Debian: libpq-dev libmariadb-dev)")
  return()
endif()

# A server that is missing fails the tests.
file(GLOB postgresql_folders /usr/lib/postgresql/*/bin)
find_program(REDIS_LOCK_INITDB initdb HINTS ${postgresql_folders})
find_program(REDIS_LOCK_POSTGRES postgres HINTS ${postgresql_folders})
find_program(REDIS_LOCK_MARIADBD mariadbd)
mark_as_advanced(REDIS_LOCK_INITDB REDIS_LOCK_POSTGRES REDIS_LOCK_MARIADBD)

add_library(redis_lock_sql_connection STATIC EXCLUDE_FROM_ALL sql_connection.cpp)
target_link_libraries(redis_lock_sql_connection PRIVATE PkgConfig::sql_clients redis_lock_warnings)

add_executable(redis_lock_databases_test EXCLUDE_FROM_ALL
  server_database.cpp transactions_test.cpp ../sql_recipes_test.cpp)
set_target_properties(redis_lock_sql_connection redis_lock_databases_test PROPERTIES UNITY_BUILD ${REDIS_LOCK_TEST_UNITY})
target_link_libraries(redis_lock_databases_test PRIVATE ${REDIS_LOCK_TEST_LINK} redis_lock_sql_connection
  redis_lock_warnings redis_lock_test_support GTest::gmock GTest::gtest_main)
target_compile_definitions(redis_lock_databases_test PRIVATE
  "RECIPES=\"$<TARGET_FILE:redis_lock_server_recipes>\"" "PROJECT_FOLDER=\"${project_folder}/\""
  "INITDB_PROGRAM=\"${REDIS_LOCK_INITDB}\"" "POSTGRES_PROGRAM=\"${REDIS_LOCK_POSTGRES}\""
  "MARIADBD_PROGRAM=\"${REDIS_LOCK_MARIADBD}\"")

# The same sources as for SQLite, but they find the outside.hpp of this folder.
redis_lock_join_recipes(redis_lock_server_recipes redis_lock_sql_connection ${sql_copies})
target_include_directories(redis_lock_server_recipes BEFORE PRIVATE ${CMAKE_CURRENT_SOURCE_DIR})
add_dependencies(redis_lock_databases_test redis_lock_server_recipes)

# Each part starts its own server. The timeout allows for REDIS_LOCK_STORMS.
foreach(product IN ITEMS postgresql mariadb)
  foreach(share IN ITEMS 0 1 2)
    add_test(NAME databases.${product}_${share} CONFIGURATIONS Databases COMMAND redis_lock_databases_test)
    set_tests_properties(databases.${product}_${share} PROPERTIES LABELS databases TIMEOUT 3600
      ENVIRONMENT "REDIS_LOCK_TEST_DATABASE=${product};GTEST_TOTAL_SHARDS=3;GTEST_SHARD_INDEX=${share}")
  endforeach()
endforeach()
