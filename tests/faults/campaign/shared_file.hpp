#pragma once

#include <atomic>
#include <chrono>
#include <cstdlib>
#include <string>
#include <system_error>

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

namespace redis_lock_test::campaign {

/// A T in a mapped file, which several processes share. T must consist of atomics, and begins as
/// zeros.
template <class T>
class SharedFile {
 public:
  explicit SharedFile(const std::string& path) : path_(path) {
    const int file = ::open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0644);
    if (file < 0 || ::ftruncate(file, sizeof(T)) != 0) fail();
    void* const mapping = ::mmap(nullptr, sizeof(T), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapping == MAP_FAILED) fail();
    ::close(file);
    value_ = static_cast<T*>(mapping);
  }
  SharedFile(const SharedFile&) = delete;
  SharedFile& operator=(const SharedFile&) = delete;
  ~SharedFile() { ::munmap(value_, sizeof(T)); }

  [[nodiscard]] T& operator*() const { return *value_; }
  [[nodiscard]] T* operator->() const { return value_; }
  [[nodiscard]] const std::string& path() const { return path_; }

 private:
  [[noreturn]] void fail() const { throw std::system_error(errno, std::generic_category(), path_); }

  std::string path_;
  T* value_ = nullptr;
};

/// The offset, in nanoseconds, that wall_clock.cpp adds to the wall clock.
using WallClock = SharedFile<std::atomic<std::int64_t>>;

/// While this object exists, new child processes get a wall clock with the offset in the file
/// `wall_clock`. `preloaded` is the library that is built from wall_clock.cpp.
class MovedClock {
 public:
  MovedClock(const std::string& preloaded, const std::string& wall_clock) {
    ::setenv("LD_PRELOAD", preloaded.c_str(), 1);
    ::setenv("REDIS_LOCK_WALL_CLOCK", wall_clock.c_str(), 1);
  }
  MovedClock(const MovedClock&) = delete;
  MovedClock& operator=(const MovedClock&) = delete;
  ~MovedClock() {
    ::unsetenv("LD_PRELOAD");
    ::unsetenv("REDIS_LOCK_WALL_CLOCK");
  }
};

inline constexpr int most_workers = 42;
inline constexpr int most_threads = 5;

/// Each short-lived name belongs to one of this many tenants, and has the hash tag of its tenant.
inline constexpr std::size_t tenants = 96;
/// On a cluster, the tenants have consecutive slots, beginning with this one. If their slots were
/// scattered, a reshard would fragment the slot map, and each reconnect would cost much CPU time.
inline constexpr int first_tenant_slot = 100;

enum class Doing { something_else, waiting, holding };

/// The memory that the campaign shares with its workers.
struct Board {
  // Written by the campaign:
  std::atomic<bool> finish;                           ///< Whether the workers should end.
  std::atomic<std::chrono::milliseconds> round_trip;  ///< The delay of the network to the servers.
  std::atomic<unsigned> hash_tags[tenants];  ///< The number that is the hash tag of each tenant.
  std::atomic<unsigned> load;  ///< The percentage of the time in which the hot locks are used.
  /// Until this time, the Workload::requests runs without pauses.
  std::atomic<std::chrono::steady_clock::time_point> peak_until;
  /// Until this time, the holder of Workload::through_restarts keeps working.
  std::atomic<std::chrono::steady_clock::time_point> work_until;

  // Written by the workers, so that faults can be aimed:
  std::atomic<int> connected;  ///< The number of threads that have completed their first turn.
  std::atomic<Doing> doing[most_workers][most_threads];  ///< The state of each thread, by slot.
  /// When each thread entered its present state.
  std::atomic<std::chrono::steady_clock::time_point> doing_since[most_workers][most_threads];
  /// The tenant of the latest lock that a batch has acquired and will release just before a wait.
  std::atomic<std::size_t> tenant_to_move;
  std::atomic<int> working;  ///< The number of holders that keep working until `work_until`.
};

}  // namespace redis_lock_test::campaign
