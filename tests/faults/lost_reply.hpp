#pragma once

#include <redis_lock/detail/protocol/scripts.hpp>

#include "role_fault.hpp"

namespace redis_lock_test {

/// A server behind a proxy that loses one reply, and two connected Clients of that proxy.
class BehindLossyProxy : public OnOwnServer {
 protected:
  BehindLossyProxy() {
    // Otherwise the lost reply would be NOSCRIPT, and the script would not have run.
    namespace detail = redis_lock::detail;
    for (const auto* script :
         {&detail::release_script, &detail::extend_script, &detail::reset_script})
      redis.command("SCRIPT", "LOAD", script->text);
    connect(patient_client);
    connect(hasty_client);
  }

  /// Gives `client` an idle connection.
  static void connect(const Client& client) { (void)Lock{client, "unused"}.locked(); }

  /// Runs `call`, which must use patient_client, and returns its result. The next `command` meets
  /// `fault`, and the Client can reconnect only after `meanwhile` has returned.
  template <class Call, class Meanwhile>
  auto result_of_retry(const std::string& command, const Call& call, const Meanwhile& meanwhile,
                       Fault fault = Fault::lose_reply) {
    proxy.inject(command, fault);
    proxy.refuse_connections();
    auto result = in_background(call);
    EXPECT_TRUE(eventually([this] { return proxy.faults_left() == 0; }));
    meanwhile();
    proxy.refuse_connections(false);
    return result.get();
  }

  /// Runs `call`, and returns how often it has sent `command`. The first reply to that is lost.
  template <class Call>
  int copies_sent(const std::string& command, const Call& call) {
    const int before = proxy.seen(command);
    proxy.inject(command, Fault::lose_reply);
    call();
    return proxy.seen(command) - before;
  }

  /// Expects that `call`, which must use hasty_client, throws if it gets no reply to `command`, and
  /// cannot reconnect.
  template <class Call>
  void expect_failure(const std::string& command, const Call& call) {
    proxy.inject(command, Fault::lose_reply);
    proxy.refuse_connections();
    EXPECT_EQ(error_of(call), errc::connection_failed);
    EXPECT_EQ(proxy.faults_left(), 0U) << "the call has not sent " << command;
    proxy.refuse_connections(false);
  }

  Proxy proxy{server.endpoint()};
  const Client patient_client{proxy.uri("retry_for=20s&command_timeout=20s&connect_timeout=20s")};
  const Client hasty_client{proxy.uri("retry_for=0ms&command_timeout=20s&connect_timeout=20s")};
  /// A Client that does not use the proxy.
  const Client direct_client{server.uri("command_timeout=20s&connect_timeout=20s")};
};

}  // namespace redis_lock_test
