#include "target.hpp"

#include <cstdlib>
#include <filesystem>
#include <stdexcept>
#include <system_error>

#include <redis_lock/detail/protocol/text.hpp>
#include <redis_lock/endpoint.hpp>

#include "message.hpp"
#include "uri_file.hpp"

namespace redis_lock_command {

redis_lock::Endpoint choose_endpoint(std::string uri, const std::string& uri_file) {
  if (!uri_file.empty()) {
    auto endpoint = read_uri_file(uri_file);
    std::error_code ignored;
    if (std::filesystem::is_regular_file(uri_file, ignored)) {
      endpoint.credentials = [uri_file] {
        const auto now = read_uri_file(uri_file);
        return redis_lock::Credentials{now.username, now.password};
      };
    }
    return endpoint;
  }
  std::string origin = "--uri";
  if (uri.empty()) {
    origin = "REDIS_URL";
    const char* const from_environment = std::getenv("REDIS_URL");
    // The enclosing redis-lock may use another server than the default one.
    if (!from_environment && std::getenv("REDIS_LOCK_ID")) {
      throw std::invalid_argument(
          "REDIS_URL is not set: inside a command of redis-lock, no server is guessed");
    }
    uri = from_environment ? from_environment : "redis://127.0.0.1:6379";
  }
  if (redis_lock::detail::without_blanks_and_quotes(uri).empty())
    throw std::invalid_argument(origin + " is empty");
  try {
    return redis_lock::Endpoint::parse(uri);
  } catch (const std::invalid_argument& error) {
    throw std::invalid_argument(origin + ": " + error_text(error));
  }
}

}  // namespace redis_lock_command
