#pragma once

#include <chrono>
#include <cstdlib>
#include <fstream>
#include <stdexcept>
#include <string>
#include <vector>

#include "socket.hpp"

namespace redis_lock_test {

/// A certificate with its key, in PEM files.
struct Certificate {
  std::string cert_file, key_file;
};

/// The files of servers that speak TLS, to their clients and to each other.
struct ServerTls {
  std::string ca_file;
  Certificate certificate;

  /// Returns the arguments for redis-server, except the port. Clients need no certificate.
  [[nodiscard]] std::vector<std::string> arguments() const {
    return {"--tls-cert-file",    certificate.cert_file,
            "--tls-key-file",     certificate.key_file,
            "--tls-ca-cert-file", ca_file,
            "--tls-auth-clients", "no",
            "--tls-replication",  "yes"};
  }
};

/// Issues certificates with the program openssl, in a folder that the destructor removes.
class Authority {
 public:
  explicit Authority(const std::string& name) {
    // The host's configuration may be empty, or add other extensions. OpenSSL 1.1.1 needs one with
    // a distinguished_name.
    std::ofstream{folder() + "/configuration"} << "[req]\ndistinguished_name=name\n[name]\n";
    run("req -x509 -out ca.crt -keyout ca.key -addext basicConstraints=critical,CA:TRUE " +
        with_new_key(name));
  }

  [[nodiscard]] std::string ca_file() const { return folder() + "/ca.crt"; }
  [[nodiscard]] const std::string& folder() const { return folder_.path(); }

  /// Issues a certificate for `names`, such as "DNS:localhost,IP:127.0.0.1". If `validity` is
  /// negative, the certificate has just expired.
  [[nodiscard]] Certificate issue(const std::string& names,
                                  std::chrono::hours validity = std::chrono::hours{1}) {
    const auto file = std::to_string(++issued_);
    std::ofstream{folder() + "/names"} << "subjectAltName=" << names << '\n';
    run("req -out request -keyout " + file + ".key " + with_new_key("certificate " + file));
    run("x509 -req -in request -extfile names -CA ca.crt -CAkey ca.key -CAcreateserial -out " +
        file + ".crt -days " + (validity.count() < 0 ? "0" : "1"));
    return {folder() + '/' + file + ".crt", folder() + '/' + file + ".key"};
  }

  /// Issues a certificate for servers at 127.0.0.1. The Authority must outlive those servers.
  [[nodiscard]] ServerTls issue_for_servers() { return {ca_file(), issue("IP:127.0.0.1")}; }

  /// Returns a file with the certificate's key, encrypted with a pass phrase.
  [[nodiscard]] std::string lock_up(const Certificate& certificate) const {
    auto path = certificate.key_file + ".encrypted";
    run("pkey -aes128 -passout pass:open -in " + certificate.key_file + " -out " + path);
    return path;
  }

 private:
  [[nodiscard]] static std::string with_new_key(const std::string& subject) {
    return "-config configuration -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj '/CN=" +
           subject + '\'';
  }
  void run(const std::string& command) const {
    if (std::system(("cd " + folder() + " && openssl " + command + " 2>log").c_str()) != 0)
      throw std::runtime_error("failed: openssl " + command);
  }

  const TemporaryFolder folder_;
  int issued_ = 0;
};

}  // namespace redis_lock_test
