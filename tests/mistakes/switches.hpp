#pragma once

// The run-time switches of planted mistakes. Each source file of the planted copy includes this
// header first. A site is the number of one C++ mistake, or of one Lua script. These environment
// variables control a test program:
//   MISTAKE_SITE     the site whose mistake is switched on
//   MISTAKE_SCRIPT   for the site of a script: the wrong script's digest, followed by its text
//   MISTAKE_RECORD   a file in which byte n is set whenever site n would make a difference

#include <array>
#include <cstddef>
#include <cstdlib>
#include <mutex>
#include <string_view>
#include <type_traits>

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

namespace mistakes {

inline constexpr std::size_t site_limit = 4096;  // plant.py has the same two limits
inline constexpr std::size_t script_limit = 64;  // scripts have the sites below this number
inline constexpr std::size_t digest_size = 40;

inline const char* variable(const char* name) {
  return std::getenv(name);  // NOLINT(concurrency-mt-unsafe): runs during static initialisation
}

inline const std::size_t active_site = [] {
  const char* const number = variable("MISTAKE_SITE");
  return number ? std::strtoul(number, nullptr, 10) : site_limit;
}();

/// One flag for each site, shared with child processes. Null if nothing is recorded.
inline volatile char* const reached = []() -> char* {
  const char* const path = variable("MISTAKE_RECORD");
  if (!path) return nullptr;
  const int file = ::open(path, O_RDWR);
  void* const bytes = ::mmap(nullptr, site_limit, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  ::close(file);
  return bytes == MAP_FAILED ? nullptr : static_cast<char*>(bytes);
}();

/// Records that the site is reached, and returns whether its mistake is switched on.
inline bool is_on(std::size_t site) noexcept {
  if (reached) reached[site] = 1;
  return site == active_site;
}

/// Returns `wrong` if the mistake is switched on. Equal values do not count as reaching the site.
template <class T>
constexpr T pick(std::size_t site, T right, std::common_type_t<T> wrong) {
  return !__builtin_is_constant_evaluated() && right != wrong && is_on(site) ? wrong : right;
}

/// Lets a mistake lock another mutex, which has the effect of a forgotten guard.
inline std::mutex& pick(std::size_t site, std::mutex& right, std::mutex& wrong) noexcept {
  return is_on(site) ? wrong : right;
}
inline thread_local std::mutex unshared_mutex;

struct KnownScript {
  std::string_view text, digest;
};
inline std::array<KnownScript, script_limit> scripts;

/// Registers a part of a guarded script, and returns the text that the library is to use.
inline std::string_view script(std::size_t site, std::string_view text) {
  if (site == active_site) text = variable("MISTAKE_SCRIPT") + digest_size;
  return scripts.at(site).text = text;
}

/// Registers a script that has a digest, and returns the script that the library is to use.
template <class Script>
Script script(std::size_t site, Script original) {
  original.text = script(site, original.text);
  if (site == active_site) original.digest = {variable("MISTAKE_SCRIPT"), digest_size};
  scripts.at(site).digest = original.digest;
  return original;
}

/// Records the scripts that a command of the library runs.
inline void record_command(const std::string_view* words, std::size_t count) {
  if (!reached || count < 2 || !words[0].starts_with("EVAL")) return;
  for (std::size_t site = 0; site < script_limit && !scripts[site].text.empty(); ++site) {
    const auto& [text, digest] = scripts[site];
    if (words[1] == digest || words[1].contains(text)) reached[site] = 1;
  }
}

}  // namespace mistakes
