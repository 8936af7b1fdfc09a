// Preloaded: pipes stay open in a new program, so the guardian never learns that its command has
// started.

#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

extern "C" int pipe2(int ends[2], int flags) noexcept {
  return static_cast<int>(::syscall(SYS_pipe2, ends, flags & ~O_CLOEXEC));
}
