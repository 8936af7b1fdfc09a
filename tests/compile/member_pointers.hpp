#pragma once

// In Microsoft's ABI, a pointer to a member of an incomplete class has another size, so two source
// files could disagree about the layout of an object. -fcomplete-member-pointers rejects such a
// pointer on any system. The order of the definitions depends on a file's first header, so
// macros.cpp begins with lock.hpp, and prefixed_hiredis.cpp with client.hpp.

// The std::function of libstdc++ has such a pointer on purpose.
namespace std {
class _Undefined_class {};
}  // namespace std
