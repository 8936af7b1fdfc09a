// Linked into each GoogleTest program of the planted copy.

#include <cstddef>
#include <iostream>

#include <gtest/gtest.h>

#include "switches.hpp"

namespace mistakes {

/// Prints after each test its name, its duration in milliseconds, and the sites that it has reached.
class Listener : public ::testing::EmptyTestEventListener {
  void OnTestEnd(const ::testing::TestInfo& test) override {
    if (!reached) return;
    std::cout << "\nREACHED " << test.test_suite_name() << '.' << test.name() << ' '
              << test.result()->elapsed_time();
    for (std::size_t site = 0; site < site_limit; ++site) {
      if (reached[site] != 0) std::cout << ' ' << site;
      reached[site] = 0;
    }
    std::cout << '\n' << std::flush;
  }
};

const bool is_listening = [] {
  ::testing::UnitTest::GetInstance()->listeners().Append(new Listener);
  return true;
}();

}  // namespace mistakes
