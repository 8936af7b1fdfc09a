/// instructions <ceiling file>
///
/// Counts the client's instructions for one uncontended lock() and unlock(), without those of the
/// kernel. Fails if the count is above the number in the ceiling file. Unlike a time, the count
/// varies by only a few tenths of a percent on a busy machine.
///
/// callgrind counts a run of N cycles and a run of 2N cycles. Their difference is N cycles without
/// the start of the program.

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <stdexcept>

#include "measure.hpp"

namespace {

using redis_lock_benchmark::RedisServer;

double collected(const RedisServer& server, int cycles) {
  std::string output = (std::filesystem::temp_directory_path() / "callgrind.XXXXXX").string();
  ::close(::mkstemp(output.data()));
  const auto command = "valgrind --tool=callgrind --callgrind-out-file='" + output + "' '" +
                       REDIS_LOCK_CYCLE "' '" + server.uri() + "' " + std::to_string(cycles) +
                       " >'" + output + ".log' 2>&1";
  const int status = std::system(command.c_str());
  double instructions = 0;
  std::ifstream file{output};
  for (std::string word; file >> word;) {
    if (word == "summary:" || word == "totals:") file >> instructions;
  }
  if (status != 0 || instructions == 0) {
    std::ifstream log{output + ".log"};
    throw std::runtime_error("callgrind failed:\n" +
                             std::string(std::istreambuf_iterator<char>{log}, {}));
  }
  std::filesystem::remove(output);
  std::filesystem::remove(output + ".log");
  return instructions;
}

/// Returns the smallest count of three runs. A disturbance, such as a reconnect, can only add
/// instructions.
double least_collected(const RedisServer& server, int cycles) {
  double least = collected(server, cycles);
  for (int i = 0; i < 2; ++i) least = std::min(least, collected(server, cycles));
  return least;
}

double per_cycle(const RedisServer& server) {
  constexpr int cycles = 1000;
  return (least_collected(server, 2 * cycles) - least_collected(server, cycles)) / cycles;
}

}  // namespace

int main(int argc, char** argv) {
  if (argc != 2) return 2;
  const RedisServer server;
  const double count = per_cycle(server);
  std::ifstream file{argv[1]};
  for (std::string line; file.peek() == '#';) std::getline(file, line);
  double ceiling = 0;
  if (!(file >> ceiling)) throw std::runtime_error(std::string("no number in ") + argv[1]);
  std::printf("%.0f instructions for each lock+unlock, at most %.0f\n", count, ceiling);
  return count <= ceiling ? 0 : 1;
}
