// Preloaded: each folder begins with 10,000 further entries, like /proc on a full host. While the
// file "slow-listing", "slow-stat" or "slow-children" exists, that step of a search takes minutes.
// The file "searching" shows that a slow step has begun.

#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <unistd.h>

#include <cstdio>
#include <cstring>
#include <string>
#include <string_view>

namespace {

constexpr std::string_view further_id = "999999999";
int further_entries = 0;

void delay_if_slow(const std::string& step) {
  if (::access(("slow-" + step).c_str(), F_OK) != 0) return;
  ::close(::creat("searching", 0600));
  ::usleep(20'000);
}

}  // namespace

extern "C" DIR* opendir(const char* path) {
  further_entries = 10'000;
  return reinterpret_cast<DIR* (*)(const char*)>(::dlsym(RTLD_NEXT, "opendir"))(path);
}

extern "C" dirent* readdir(DIR* folder) {
  if (further_entries-- <= 0)
    return reinterpret_cast<dirent* (*)(DIR*)>(::dlsym(RTLD_NEXT, "readdir"))(folder);
  delay_if_slow("listing");
  static dirent entry{};
  further_id.copy(entry.d_name, further_id.size());
  return &entry;
}

extern "C" FILE* fopen64(const char* path, const char* mode) {
  using Open = FILE* (*)(const char*, const char*);
  if (!std::strstr(path, further_id.data()))
    return reinterpret_cast<Open>(::dlsym(RTLD_NEXT, "fopen64"))(path, mode);
  delay_if_slow(std::strrchr(path, '/') + 1);
  return nullptr;
}

// The streams of libstdc++ call fopen() or fopen64(), depending on how that library was built.
extern "C" FILE* fopen(const char* path, const char* mode) { return fopen64(path, mode); }
