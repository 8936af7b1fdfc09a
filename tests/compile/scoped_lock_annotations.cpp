// For clang -Wthread-safety -verify: a std::scoped_lock over several locks of this library is
// annotated if std::lock() is, which is since libc++ 22.

#include <mutex>

#include <redis_lock/redis_lock.hpp>
#include <redis_lock/testing.hpp>

using redis_lock::Lock;

template <class Mutex>
struct Account {
  Mutex lock;
  int balance __attribute__((guarded_by(lock)));
};

#if defined(_LIBCPP_VERSION) && _LIBCPP_VERSION >= 220000
void transfer(Account<Lock>& from, Account<Lock>& to) {
  {
    const std::scoped_lock both{from.lock, to.lock};
    --from.balance;
    ++to.balance;
  }
  ++to.balance;  // expected-error {{requires holding mutex 'to.lock'}}
}

void adopt(Account<Lock>& from, Account<Lock>& to) {
  from.lock.lock();
  to.lock.lock();
  const std::scoped_lock both{std::adopt_lock, from.lock, to.lock};
  to.balance = from.balance;
}

template <class First, class Second, class Third>
void add(Account<First>& first, Account<Second>& second, Account<Third>& sum) {
  {
    const std::scoped_lock all{first.lock, second.lock, sum.lock};
    sum.balance = first.balance + second.balance;
  }
  std::lock(first.lock, second.lock, sum.lock);
  const std::scoped_lock all{std::adopt_lock, first.lock, second.lock, sum.lock};
  sum.balance = first.balance + second.balance;
}
template void add(Account<Lock>&, Account<redis_lock::MultiLock>&, Account<std::mutex>&);
template void add(Account<redis_lock::QuorumLock>&, Account<Lock>&, Account<Lock>&);
template void add(Account<redis_lock::SharedLock>&, Account<Lock>&, Account<Lock>&);
template void add(Account<redis_lock::ReadLock>&, Account<Lock>&, Account<Lock>&);
template void add(Account<redis_lock::Semaphore>&, Account<Lock>&, Account<Lock>&);
template void add(Account<redis_lock::FakeLock>&, Account<Lock>&, Account<Lock>&);

void with_a_mutex_without_annotations(Account<Lock>& account, std::recursive_mutex& mutex) {
  const std::scoped_lock both{account.lock, mutex};
  ++account.balance;
}

#else
// expected-no-diagnostics

// The analysis does not know that this std::lock() acquires anything.
void adopt(Lock& first, Lock& second) {
  std::lock(first, second);
  const std::scoped_lock both{std::adopt_lock, first, second};
}
#endif
