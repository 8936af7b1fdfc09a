#pragma once

// OpenSSL's state for each thread: its error queue, and its cleanup before exit(). Builds without
// TLS get stubs.

#include <atomic>
#include <chrono>
#include <string>
#include <system_error>
#include <thread>

#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/net/openssl_call.hpp>

#ifdef REDIS_LOCK_TLS
#include <openssl/crypto.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#endif

namespace redis_lock::detail {

/// An error from this thread's OpenSSL error queue. `text` is empty if the queue held none.
struct OpensslError {
  std::string text;
  bool from_peer = false;  // true if the peer sent a TLS alert, which means that it refuses us
  bool hung_up = false;    // true if the peer closed the connection without a TLS shutdown
};

#ifdef REDIS_LOCK_TLS

/// Clears this thread's error queue. Call it before an OpenSSL function, so that the queue
/// afterwards holds only the errors of that function.
inline void clear_openssl_errors() {
  const OpensslCall no_fork;  // the first call on a thread locks a global mutex
  // The queue is usually empty, and checking that takes a quarter of the time of clearing it.
  if (::ERR_peek_error() != 0) ::ERR_clear_error();
}

/// Returns the first error in this thread's queue, and clears the queue. The first error is the
/// cause; the later ones only name the functions that passed it on.
[[nodiscard]] inline OpensslError take_openssl_error() {
  const OpensslCall no_fork;
  const auto error = ::ERR_peek_error();
  ::ERR_clear_error();
  if (error == 0) return {};
  const int reason = ERR_GET_REASON(error);
  if (ERR_GET_LIB(error) == ERR_LIB_SYS) return {std::generic_category().message(reason)};
  const char* const text = ::ERR_reason_error_string(error);
  OpensslError taken{text ? text : "error " + std::to_string(error)};
  if (ERR_GET_LIB(error) == ERR_LIB_SSL) {
    taken.from_peer = reason >= SSL_AD_REASON_OFFSET;
#ifdef SSL_R_UNEXPECTED_EOF_WHILE_READING
    taken.hung_up = reason == SSL_R_UNEXPECTED_EOF_WHILE_READING;
#endif
  }
  return taken;
}

/// A scope guard for the time in which a detached thread may use OpenSSL.
///
/// If the application has initialized OpenSSL before prepare_tls() did, OpenSSL frees its global
/// state at exit, while a detached thread may still be using it. So exit() first waits up to 3 s
/// for the threads that have this guard. The guard does nothing if `may_use` is false.
class OpensslUse : Pinned {
 public:
  /// If `may_use` is true, counts the calling thread among those for which exit() waits.
  explicit OpensslUse(bool may_use) : may_use_openssl_(may_use) {
    if (may_use) ++guarded_threads_;
  }
  ~OpensslUse() {
    if (!may_use_openssl_) return;
    const OpensslCall no_fork;
    // Free this thread's OpenSSL state now. When the thread ends, OpenSSL may have shut down.
    ::OPENSSL_thread_stop();
    --guarded_threads_;
  }

  /// Makes exit() wait for the guarded threads. Call it after OpenSSL is initialized, because exit
  /// handlers run in reverse order of registration.
  ///
  /// The handler polls, because a static condition variable would be destroyed by exit() while a
  /// late thread may still notify it, and a forked child could inherit its mutex locked.
  static void register_exit_handler() {
    static std::atomic<bool> is_registered{false};
    if (is_registered.exchange(true)) return;
    system::ExitFunctions::add([] {
      for (int i = 0; i < 300 && guarded_threads_ > 0; ++i)
        std::this_thread::sleep_for(std::chrono::milliseconds{10});
    });
  }

 private:
  static inline std::atomic<int> guarded_threads_{0};
  /// Resets the count in a forked child, which has none of its parent's other threads.
  static inline const int fork_handler_registered_ =
      system::at_fork_in_child([] { guarded_threads_ = 0; });

  const bool may_use_openssl_;
};

#else

/// Does nothing, because this build has no TLS.
inline void clear_openssl_errors() {}

/// Returns an empty error, because this build has no TLS.
[[nodiscard]] inline OpensslError take_openssl_error() { return {}; }

/// A guard that does nothing, because this build has no TLS.
struct OpensslUse : Pinned {
  explicit OpensslUse(bool) noexcept {}
};

#endif

}  // namespace redis_lock::detail
