#pragma once

#include <ostream>

#include <redis_lock/detail/base/ownership.hpp>

#include "support/integration.hpp"
#include "support/shared_memory.hpp"

namespace redis_lock_test {

using ::testing::Values;
using ::testing::ValuesIn;

[[nodiscard]] inline std::string name_of(Fault fault) {
  switch (fault) {
    case Fault::lose_request: return "lose_request";
    case Fault::lose_reply: return "lose_reply";
    case Fault::lose_reply_and_stall: return "lose_reply_and_stall";
    case Fault::cut_reply: return "cut_reply";
  }
  return {};
}
inline void PrintTo(Fault fault, std::ostream* stream) { *stream << name_of(fault); }
inline const std::vector all_faults{Fault::lose_request, Fault::lose_reply,
                                    Fault::lose_reply_and_stall, Fault::cut_reply};

/// Options with a fencing token, or with releases that do not wait for the reply.
[[nodiscard]] inline Options fenced(Options options = leased_for(60s)) {
  return with(&Options::fencing, true, std::move(options));
}
[[nodiscard]] inline Options deferred(Options options = leased_for(60s)) {
  return with(&Options::deferred_unlock, true, std::move(options));
}

/// What on_lost and on_error were told.
class RecordedErrors {
 public:
  [[nodiscard]] auto on_lost() {
    return [this](std::error_code error) { codes_.add(error); };
  }
  [[nodiscard]] auto on_error() {
    return [this](const Error& error) {
      texts_.add(error.what());
      codes_.add(error.code());
    };
  }
  /// Returns options that tell of losses here.
  [[nodiscard]] Options lost_from(Options options) {
    return with(&Options::on_lost, on_lost(), std::move(options));
  }
  [[nodiscard]] std::vector<std::error_code> codes() const { return codes_.values(); }
  [[nodiscard]] std::size_t count() const { return codes_.size(); }
  [[nodiscard]] std::string text() const {
    std::string all;
    for (const auto& text : texts_.values()) all += text;
    return all;
  }

 private:
  SyncLog<std::error_code> codes_;
  SyncLog<std::string> texts_;
};

/// Waits for the child: how it ended, in a form that a failed expectation shows.
[[nodiscard]] inline std::string end_of(Child& child) {
  const auto exit = child.wait();
  if (!exit) return "still runs";
  if (exit->signal != 0) return "killed by signal " + std::to_string(exit->signal);
  return "exit " + std::to_string(exit->code);
}
[[nodiscard]] inline std::string exit_with(int code) { return "exit " + std::to_string(code); }

}  // namespace redis_lock_test
