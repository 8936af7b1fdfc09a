// The type of every public function that is not a template. Released programs depend on these
// types, for example through pointers to members, so add to this file, but never change a line.
//
// Constructors have no address, so only the arguments that they accept are checked.

#include <type_traits>

#include <redis_lock/async.hpp>
#include <redis_lock/redis_lock.hpp>
#include <redis_lock/testing.hpp>

using namespace redis_lock;
using std::error_code, std::optional, std::size_t, std::stop_token, std::string, std::string_view;
using std::chrono::milliseconds;
using Strings = std::vector<string>;

/// Compiles only if the argument, or one of its overloads, has the type `Signature`. The function
/// may have gained `noexcept`.
template <class Signature>
void pin(Signature*) {}
template <class Class, class Signature>
void pin(Signature Class::*) {}

template <class L>
void pin_lockable() {
  pin<L, void()>(&L::lock);
  pin<L, bool(stop_token)>(&L::lock);
  pin<L, bool()>(&L::try_lock);
  pin<L, void() noexcept>(&L::unlock);
  pin<L, bool() const noexcept>(&L::owns_lock);
  pin<L, void() const>(&L::throw_if_lost);
  static_assert(std::is_nothrow_destructible_v<L>);
}

template <class L>
void pin_basic_lock() {
  pin_lockable<L>();
  pin<L, void(error_code&) noexcept>(&L::lock);
  pin<L, bool(error_code&) noexcept>(&L::try_lock);
  pin<L, void(error_code&) noexcept>(&L::unlock);
  pin<L, stop_token() const>(&L::lost_token);
  pin<L, void()>(&L::extend);
  pin<L, void(milliseconds)>(&L::extend);
  pin<L, LossReason() const noexcept>(&L::loss_reason);
  pin<L, std::chrono::steady_clock::time_point() const noexcept>(&L::expires_at);
  pin<L, const string&() const noexcept>(&L::name);
  pin<L, string() const>(&L::id);
}

template <class L>
void pin_exclusive_lock() {
  pin_basic_lock<L>();
  pin<L, bool()>(&L::locked);
  pin<L, optional<string>()>(&L::owner);
  pin<L, bool()>(&L::reset);
}

template <class L, class List>
void pin_guarded_scripts() {
  pin<L, Reply(string_view, const List&, const List&)>(&L::guarded_eval);
  pin<L, Reply(const string&, milliseconds, string_view, const List&, const List&)>(
      &L::guarded_once);
}

template <class L>
void pin_guarding_lock() {
  static_assert(std::is_constructible_v<L, Client, string, Options>);
  pin_exclusive_lock<L>();
  pin_guarded_scripts<L, detail::StringList>();
  pin<L, bool(string_view)>(&L::reset);
  pin<L, std::uint64_t() const>(&L::fencing_token);
  pin<L, void(const string&, string_view, milliseconds)>(&L::guarded_set);
}

void pin_lock() {
  static_assert(std::is_constructible_v<Lock, redisContext*, string, Options>);
  pin_guarding_lock<Lock>();
}

void pin_fake_lock() {
  static_assert(std::is_constructible_v<FakeLock, redisContext*, string, Options>);
  pin_guarding_lock<FakeLock>();
  pin<FakeLock, void(LossReason)>(&FakeLock::lose);
  pin<FakeLock, void(errc)>(&FakeLock::fail_next);
  pin<FakeLock, void(std::function<Reply(string_view, const Strings&, const Strings&)>)>(
      &FakeLock::run_scripts_by);
}

void pin_shared_lock() {
  pin_guarding_lock<SharedLock>();
  pin<SharedLock, void()>(&SharedLock::lock_shared);
  pin<SharedLock, void(error_code&) noexcept>(&SharedLock::lock_shared);
  pin<SharedLock, bool(stop_token)>(&SharedLock::lock_shared);
  pin<SharedLock, bool()>(&SharedLock::try_lock_shared);
  pin<SharedLock, bool(error_code&) noexcept>(&SharedLock::try_lock_shared);
  pin<SharedLock, void() noexcept>(&SharedLock::unlock_shared);
  pin<SharedLock, void(error_code&) noexcept>(&SharedLock::unlock_shared);
  pin<SharedLock, stop_token() const>(&SharedLock::lost_token_shared);
  pin<SharedLock, bool() const noexcept>(&SharedLock::owns_lock_shared);
  static_assert(std::is_constructible_v<ReadLock, Client, string, Options>);
  pin_basic_lock<ReadLock>();
}

void pin_semaphore() {
  static_assert(std::is_constructible_v<Semaphore, Client, string, size_t, Options>);
  pin_basic_lock<Semaphore>();
  pin<Semaphore, void()>(&Semaphore::acquire);
  pin<Semaphore, void(error_code&) noexcept>(&Semaphore::acquire);
  pin<Semaphore, bool(stop_token)>(&Semaphore::acquire);
  pin<Semaphore, bool()>(&Semaphore::try_acquire);
  pin<Semaphore, bool(error_code&) noexcept>(&Semaphore::try_acquire);
  pin<Semaphore, void() noexcept>(&Semaphore::release);
  pin<Semaphore, void(error_code&) noexcept>(&Semaphore::release);
  pin<Semaphore, size_t()>(&Semaphore::available);
  pin<Semaphore, bool()>(&Semaphore::reset);
  pin<Semaphore, bool(string_view)>(&Semaphore::reset);
}

void pin_quorum_lock() {
  static_assert(std::is_constructible_v<QuorumLock, std::vector<Client>, string, Options>);
  pin_exclusive_lock<QuorumLock>();
  pin<QuorumLock, std::vector<NodeStatus>() const>(&QuorumLock::nodes);
}

void pin_multi_lock() {
  static_assert(std::is_constructible_v<MultiLock, Client, Strings, Options>);
  pin_lockable<MultiLock>();
  pin_guarded_scripts<MultiLock, detail::StringList>();
  pin<MultiLock, Lock&(string_view)>(&MultiLock::at);
  pin<MultiLock, const Lock&(string_view) const>(&MultiLock::at);
  pin<MultiLock, size_t() const noexcept>(&MultiLock::size);
  pin<MultiLock, Lock*() noexcept>(&MultiLock::begin);
  pin<MultiLock, const Lock*() const noexcept>(&MultiLock::begin);
  pin<MultiLock, Lock*() noexcept>(&MultiLock::end);
  pin<MultiLock, const Lock*() const noexcept>(&MultiLock::end);
}

void pin_leader() {
  static_assert(std::is_constructible_v<Leader, Client, string,
                                        std::function<void(stop_token, std::uint64_t)>, Options,
                                        std::function<void(const string&)>>);
  pin<Leader, bool() const noexcept>(&Leader::leads);
  pin<Leader, void() noexcept>(&Leader::request_stop);
  pin<Leader, void(bool) noexcept>(&Leader::set_eligible);
}

void pin_cache() {
  static_assert(std::is_constructible_v<Cache, Client, string>);
  pin<Cache, optional<string>(const string&)>(&Cache::get);
  pin<Cache, void(const string&, string_view, milliseconds)>(&Cache::set);
  pin<Cache, void(Lock&, string_view, milliseconds)>(&Cache::set);
  pin<Cache, bool(Lock&)>(&Cache::erase);
  pin<Cache, void(const string&, Options)>(&Cache::invalidate);
  pin<Cache, Lock(const string&, Options)>(&Cache::lock);
}

void pin_waiting() {
  static_assert(std::is_nothrow_default_constructible_v<Waiting>);
  pin<Waiting, void() const noexcept>(&Waiting::cancel);
}

void pin_client() {
  static_assert(std::is_default_constructible_v<Client>);
  static_assert(std::is_convertible_v<Endpoint, Client>);
  static_assert(std::is_convertible_v<const char*, Client>);
  static_assert(std::is_copy_constructible_v<Client>);
  static_assert(std::is_nothrow_move_constructible_v<Client>);
  pin<Client, Client&(const Client&)>(&Client::operator=);
  pin<Client, Client&(Client &&) noexcept>(&Client::operator=);
  pin<Client, string(string_view) const>(&Client::key);
  pin<Client, Stats() const>(&Client::stats);
}

void pin_settings() {
  pin<Endpoint(string_view)>(&Endpoint::parse);
  pin<Endpoint(const char*)>(&Endpoint::from_env);
  pin<Options()>(&Options::without_renewal);
  pin<Options(milliseconds)>(&Options::fixed_lease);
  pin<string()>(&host_and_pid);
  // These operators are hidden friends, whose address cannot be taken.
  const Address address;
  static_assert(std::is_same_v<decltype(operator==(address, address)), bool>);
  static_assert(std::is_same_v<decltype(operator!=(address, address)), bool>);
}

void pin_inspection() {
  pin<std::vector<HeldLock>(Client, const string&, const string&)>(&held_locks);
  pin<void(Client, const std::function<void(const HeldLock&)>&, const string&, const string&)>(
      &held_locks);
  pin<optional<HeldLock>(Client, const string&, const string&)>(&held_lock);
  pin<std::vector<HeldLock>(Client, const string&, LockKind)>(&holders);
  pin<size_t(Client, const string&, const string&, const string&)>(&reset_all);
}

void pin_reply() {
  pin<Reply, bool() const noexcept>(&Reply::is_nil);
  pin<Reply, bool() const noexcept>(&Reply::is_ok);
  pin<Reply, bool() const noexcept>(&Reply::is_error);
  pin<Reply, bool(string_view) const>(&Reply::is_error);
}

void pin_errors() {
  static_assert(std::is_constructible_v<Error, errc, const string&>);
  pin<Error, bool() const noexcept>(&Error::is_retryable);
  pin<const std::error_category&() noexcept>(&category);
  pin<error_code(errc) noexcept>(&make_error_code);
  pin<bool(const error_code&, errc) noexcept>(&redis_lock::operator==);
  pin<bool(errc, const error_code&) noexcept>(&redis_lock::operator==);
  pin<bool(const error_code&, errc) noexcept>(&redis_lock::operator!=);
  pin<bool(errc, const error_code&) noexcept>(&redis_lock::operator!=);
}
