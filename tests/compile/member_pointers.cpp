// In Microsoft's ABI, a pointer to a member of an incomplete class has another size, so two source
// files could disagree about the layout of an object. -fcomplete-member-pointers rejects such a
// pointer on any system. The order of the definitions depends on FIRST_HEADER.

// The std::function of libstdc++ has such a pointer on purpose.
namespace std {
class _Undefined_class {};
}  // namespace std

#include FIRST_HEADER
#include <redis_lock/async.hpp>
#include <redis_lock/redis_lock.hpp>
#include <redis_lock/testing.hpp>
