/// cycle <uri> <count>
///
/// Locks and unlocks a free lock `count` times. instructions.cpp runs this program under callgrind.

#include <cstdlib>

#include <redis_lock/lock.hpp>

#include "measure.hpp"

int main(int argc, char** argv) {
  if (argc != 3) return 2;
  redis_lock::Lock lock{redis_lock::Client{argv[1]}, "cycle"};
  redis_lock_benchmark::cycle(lock, std::atoi(argv[2]));
}
