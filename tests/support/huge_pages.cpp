// tests/run.sh preloads this library into g++, to give its heap huge pages. g++ maps that heap
// itself, so glibc.malloc.hugetlb does not reach it.

#include <cstddef>

#include <sys/mman.h>

extern "C" void* mmap(void* addr, std::size_t len, int prot, int flags, int fd, off_t offset) {
  void* const memory = ::mmap64(addr, len, prot, flags, fd, offset);
  if (memory != MAP_FAILED && (flags & MAP_ANONYMOUS) != 0) ::madvise(memory, len, MADV_HUGEPAGE);
  return memory;
}
