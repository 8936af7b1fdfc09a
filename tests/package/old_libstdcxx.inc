// With -include of this file, a compiler seems to use the libstdc++ of g++ 15.
#include <cstddef>
#undef _GLIBCXX_RELEASE
#define _GLIBCXX_RELEASE 15
