/// Measures an uncontended read lock and an uncontended permit, each relative to raw hiredis that
/// calls the same scripts.

#include <iostream>

#include <benchmark/benchmark.h>

#include "baseline.hpp"
#include "measure.hpp"
#include "sharing.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Client;
using redis_lock::Endpoint;
using Kind = RawScripts::Keys::Kind;

/// Returns the baseline and the library's lock, in that order, for a server.
using MakePair = std::vector<AnyLock> (*)(const Endpoint&);

std::vector<AnyLock> readers(const Endpoint& endpoint) {
  return {make_any<RawScripts>(endpoint, "raw", Kind::reading, 0U),
          make_any<ReaderLock>(Client{endpoint}, "lib")};
}

std::vector<AnyLock> permits(const Endpoint& endpoint) {
  constexpr std::size_t count = 4;
  return {make_any<RawScripts>(endpoint, "raw", Kind::permit, count),
          make_any<redis_lock::Semaphore>(Client{endpoint}, "lib", count)};
}

void compare(benchmark::State& state, const std::string& figure, Transport transport,
             MakePair make_pair) {
  for (auto _ : state) {
    const RedisServer server{transport};
    pin_to_separate_cores(server);
    const auto times = cycle_times(make_pair(server.endpoint()));
    const double baseline = times[0], library = times[1];
    state.SetIterationTime(library / 1e6);
    report(figure, name_of(transport), library / baseline);
  }
}

void register_comparison(const std::string& figure, MakePair make_pair) {
  for (const auto transport : transports) {
    const auto name = figure + "/" + name_of(transport);
    benchmark::RegisterBenchmark(name.c_str(), compare, figure, transport, make_pair)
        ->UseManualTime()
        ->Iterations(repetitions(11))
        ->Unit(benchmark::kMicrosecond);
  }
}

}  // namespace

int main(int argc, char** argv) {
  benchmark::Initialize(&argc, argv);
  register_comparison("reader_over_raw", readers);
  register_comparison("permit_over_raw", permits);
  benchmark::ConsoleReporter reporter{benchmark::ConsoleReporter::OO_None};
  // The standard output is for report().
  reporter.SetOutputStream(&std::cerr);
  reporter.SetErrorStream(&std::cerr);
  benchmark::RunSpecifiedBenchmarks(&reporter);
}
