#pragma once

// TLS between a Proxy and its clients.

#include "certificates.hpp"
#include "encryption.hpp"
#include "proxy.hpp"

namespace redis_lock_test {

/// Makes `proxy` accept only TLS, and present `certificate`. See Proxy::terminate_tls(). Throws
/// std::runtime_error if the program is built without TLS.
inline void terminate_tls(Proxy& proxy, const Certificate& certificate) {
  proxy.terminate_tls(encryption_with(certificate));
}

}  // namespace redis_lock_test
