// Faults while connecting: slow or failing name lookups, addresses that refuse or do not reply,
// Unix signals, and servers that disconnect with an error.

#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <sys/socket.h>
#include <sys/time.h>

#include <array>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <map>

#include "faults.hpp"

namespace redis_lock_test {
namespace {

/// What the resolver of this process says of the names of the tests.
class Names {
 public:
  /// The name has these addresses, in this order; with none, its look-up fails with `error`.
  void set(const std::string& name, std::vector<std::string> addresses, int error = EAI_NONAME) {
    const std::lock_guard guard{mutex_};
    names_[name] = std::move(addresses);
    error_ = error;
  }
  [[nodiscard]] int error() const { return error_; }
  /// From now on, nothing is answered about any name, until answer_again().
  void hang() { hangs_ = true; }
  void answer_again() { hangs_ = false; }
  /// Returns the number of look-ups whose threads have not ended.
  [[nodiscard]] int under_way() const { return under_way_; }

  /// Nothing: not a name of the tests. Blocks while the resolver hangs.
  [[nodiscard]] std::optional<std::vector<std::string>> look_up(const std::string& name) {
    std::unique_lock guard{mutex_};
    if (names_.count(name) == 0) return std::nullopt;
    guard.unlock();
    thread_local const Counted until_the_thread_ends{under_way_};
    while (hangs_) std::this_thread::sleep_for(1ms);
    guard.lock();
    return names_[name];
  }

 private:
  /// Adds one to a count for as long as it lives.
  class Counted : redis_lock::detail::Pinned {
   public:
    explicit Counted(std::atomic<int>& count) : count_(count) { ++count_; }
    ~Counted() { --count_; }

   private:
    std::atomic<int>& count_;
  };

  std::mutex mutex_;
  std::map<std::string, std::vector<std::string>> names_;
  std::atomic<bool> hangs_{false};
  std::atomic<int> under_way_{0}, error_{EAI_NONAME};
};

Names& names() {
  static auto& instance = *new Names;  // a look-up may outlive main()
  return instance;
}

/// How many sockets this thread has connected, and how many of them without close-on-exec.
thread_local int connected = 0, inherited = 0;

/// The system has no socket of this family, while this lives.
class Restriction : redis_lock::detail::Pinned {
 public:
  Restriction(int family, int error) {
    error_ = error;
    family_ = family;
  }
  ~Restriction() { family_ = AF_UNSPEC; }

  /// Returns the errno of socket(); 0 if the family is not restricted.
  [[nodiscard]] static int error_of(int family) { return family == family_ ? error_.load() : 0; }

 private:
  static inline std::atomic<int> family_{AF_UNSPEC}, error_{0};
};

template <class Function>
Function* real(Function*, const char* name) {
  return reinterpret_cast<Function*>(::dlsym(RTLD_NEXT, name));
}

}  // namespace
}  // namespace redis_lock_test

// The library calls these instead of those of the system.
extern "C" int getaddrinfo(const char* node, const char* service, const addrinfo* hints,
                           addrinfo** result) {
  static auto* const real = redis_lock_test::real(&::getaddrinfo, "getaddrinfo");
  const bool is_numeric = hints && (hints->ai_flags & AI_NUMERICHOST) != 0;
  const auto addresses = is_numeric ? std::nullopt : redis_lock_test::names().look_up(node);
  if (!addresses) return real(node, service, hints, result);
  *result = nullptr;
  auto** next = result;
  for (const auto& address : *addresses) {
    if (const int error = real(address.c_str(), service, hints, next); error != 0) return error;
    next = &(*next)->ai_next;
  }
  return *result ? 0 : redis_lock_test::names().error();
}

extern "C" int socket(int family, int type, int protocol) noexcept {
  static auto* const real = redis_lock_test::real(&::socket, "socket");
  errno = redis_lock_test::Restriction::error_of(family);
  return errno != 0 ? -1 : real(family, type, protocol);
}

extern "C" int connect(int descriptor, const sockaddr* address, socklen_t length) {
  static auto* const real = redis_lock_test::real(&::connect, "connect");
  ++redis_lock_test::connected;
  if ((::fcntl(descriptor, F_GETFD) & FD_CLOEXEC) == 0) ++redis_lock_test::inherited;
  return real(descriptor, address, length);
}

namespace redis_lock_test {
namespace {

/// A server on TCP that the name "redis.test" leads to.
class NamedServer : public ::testing::Test {
 protected:
  NamedServer() { names().set(host, {"127.0.0.1"}); }
  void TearDown() override {
    names().answer_again();
    EXPECT_TRUE(eventually([] { return names().under_way() == 0; })) << "for the next test";
  }

  [[nodiscard]] std::string uri(const std::string& parameters = {}) const {
    return "redis://" + host + ':' + std::to_string(server.endpoint().port) + '?' + parameters;
  }
  void kill_connections() { redis.integer("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"); }

  const std::string host = "redis.test";
  const std::string name = "name";
  const std::string key = "lock:" + name;
  RedisServer server{Transport::tcp};
  Redis redis{server.endpoint()};
};

/// Connections that fill a server's backlog. Later connections get no reply until the server
/// resumes.
class Fillers {
 public:
  explicit Fillers(const redis_lock::Endpoint& endpoint) {
    detail::SocketAddress address;
    const auto length = detail::fill(address, endpoint);
    for (auto& socket : sockets_) {
      socket = detail::open_socket(endpoint);
      ::fcntl(socket.get(), F_SETFL, O_NONBLOCK);
      ::connect(socket.get(), &address.any, length);
    }
  }

 private:
  std::array<Socket, 8> sockets_;
};

/// A server whose queue is full, and which has room again after a while.
class BusyServer : public RedisServer {
 public:
  explicit BusyServer(Transport transport) : RedisServer(transport, {"--tcp-backlog", "1"}) {
    pause();
    queue_.emplace(endpoint());
  }
  ~BusyServer() {
    if (mender_.joinable()) mender_.join();
  }

  void mend_soon() {
    mender_ = std::thread{[this] {
      std::this_thread::sleep_for(300ms);
      queue_.reset();
      resume();
    }};
  }

 private:
  std::optional<Fillers> queue_;
  std::thread mender_;
};

/// A place where connects get no answer, as its queue is full.
class FullListener {
 public:
  explicit FullListener(const std::string& address, std::uint16_t port) {
    redis_lock::Endpoint endpoint;
    endpoint.host = address;
    endpoint.port = port;
    listener_ = listen_at(endpoint, 0);
    fillers_.emplace(endpoint);
  }

 private:
  Socket listener_;
  std::optional<Fillers> fillers_;
};

using AddressesOfAName = NamedServer;

TEST_F(AddressesOfAName, AreTriedUntilOneTakesTheConnection) {
  const FullListener first{"127.0.0.2", server.endpoint().port};
  const FullListener second{"127.0.0.3", server.endpoint().port};
  names().set(host, {"127.0.0.4", "127.0.0.2", "127.0.0.3", "127.0.0.1"});  // the first refuses
  Lock lock{uri("retry_for=0&connect_timeout=20s"), name};
  EXPECT_TRUE(lock.try_lock());
  EXPECT_EQ(redis.string("GET", key), lock.id());
}

TEST_F(AddressesOfAName, ShareOneConnectTimeout) {
  const FullListener first{"127.0.0.2", server.endpoint().port};
  const FullListener second{"127.0.0.3", server.endpoint().port};
  names().set(host, {"127.0.0.2", "127.0.0.3", "127.0.0.2", "127.0.0.3"});
  Lock lock{uri("retry_for=0&connect_timeout=1s"), name};
  const Stopwatch watch;
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::connection_failed);
  EXPECT_GE(watch.elapsed(), 1s);
  EXPECT_LT(watch.elapsed(), 3500ms) << "four limits";
}

TEST_F(AddressesOfAName, AreReportedWithTheNameAndTheReason) {
  const auto expect_reported = [this](const std::string& reason) {
    Lock lock{uri("retry_for=0"), name};
    EXPECT_THAT(
        message_of<Error>([&] { return lock.try_lock(); }),
        HasSubstr("server redis.test:" + std::to_string(server.endpoint().port) + ": " + reason));
  };
  names().set(host, {"127.0.0.2", "127.0.0.3"});
  expect_reported("Connection refused");
  names().set(host, {});
  expect_reported("Name or service not known");
  names().set(host, {"127.0.0.1"});
  const Restriction without_descriptors{AF_INET, EMFILE};
  expect_reported("Too many open files");
}

TEST_F(AddressesOfAName, WithoutARouteAreNotBlamed) {
  const Restriction without_ipv6{AF_INET6, EAFNOSUPPORT};
  names().set(host, {"127.0.0.2", "::1"});
  Lock lock{uri("retry_for=0"), name};
  EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }), HasSubstr("Connection refused"));
  names().set(host, {"::1", "127.0.0.1"});
  EXPECT_TRUE(lock.try_lock());
}

TEST_F(AddressesOfAName, ThatAcceptLateGetTheFullConnectTimeout) {
  BusyServer busy{Transport::tcp};
  const auto port = busy.endpoint().port;
  const FullListener second{"127.0.0.2", port}, third{"127.0.0.3", port}, fourth{"127.0.0.4", port};
  names().set(host, {"127.0.0.1", "127.0.0.2", "127.0.0.3", "127.0.0.4"});
  busy.mend_soon();
  // The kernel tries again after a second, and after three.
  Lock lock{"redis://" + host + ':' + std::to_string(port) + "?retry_for=0&connect_timeout=3900",
            name, leased_for(60s)};
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), std::error_code{});
}

TEST(UnixSocketWithAFullQueue, IsTriedUntilItHasRoom) {
  BusyServer server{Transport::unix_socket};
  Lock hasty{server.uri("retry_for=0&connect_timeout=100"), "name"};
  EXPECT_THAT(message_of<Error>([&] { return hasty.try_lock(); }),
              HasSubstr("Resource temporarily unavailable"));
  server.mend_soon();
  Lock lock{server.uri("retry_for=0&connect_timeout=15s&command_timeout=15s"), "name",
            leased_for(60s)};
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), std::error_code{});
}

/// A resolver that does not answer.
using HangingResolver = NamedServer;

TEST_F(HangingResolver, CannotReuseTheDescriptorOfAClosedStandardStream) {
  Child child{[&] {
    for (int stream = 0; stream < 3; ++stream) ::close(stream);
    names().hang();
    int opened = -1;  // by the resolver
    std::thread resolver{[&] {
      (void)eventually([] { return names().under_way() > 0; });
      opened = ::open("/dev/null", O_RDONLY);
      names().answer_again();
    }};
    Lock{Client{uri()}, name}.lock();
    resolver.join();
    return opened;
  }};
  EXPECT_GE(child.exit_code(), 3);
}

TEST_F(HangingResolver, IsAwaitedThoughOldAddressesAreKnown) {
  Lock lock{uri("retry_for=0&connect_timeout=20s"), name};
  lock.lock();
  lock.unlock();
  kill_connections();
  names().set(host, {"127.0.0.2"});  // it has moved, and the old server still runs
  names().hang();
  std::thread answerer{[] {
    std::this_thread::sleep_for(300ms);
    names().answer_again();
  }};
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::connection_failed);
  answerer.join();
}

TEST_F(HangingResolver, IsWaitedForUntilTheConnectTimeoutOrDeadline) {
  names().hang();
  const auto message_after_200ms = [&](const std::string& connect_timeout, auto&& acquire) {
    Lock lock{uri("retry_for=0&connect_timeout=" + connect_timeout), name};
    const Stopwatch watch;
    auto message = message_of<Error>([&] { return acquire(lock); });
    EXPECT_GE(watch.elapsed(), 200ms);
    EXPECT_LT(watch.elapsed(), soon);
    return message;
  };
  EXPECT_THAT(message_after_200ms("200", [](Lock& lock) { return lock.try_lock(); }),
              HasSubstr("server redis.test:" + std::to_string(server.endpoint().port) +
                        ": the address of the host was not found in time"));
  EXPECT_THAT(message_after_200ms("60s", [](Lock& lock) { return lock.try_lock_for(200ms); }),
              HasSubstr("no connection"));
}

TEST_F(HangingResolver, IsAskedOnceForAName) {
  names().hang();
  const Client client{uri("retry_for=0&connect_timeout=50")};
  for (int i = 0; i < 5; ++i) {
    Lock lock{client, name};
    EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::connection_failed);
  }
  ASSERT_TRUE(eventually([] { return names().under_way() > 0; }));
  EXPECT_EQ(names().under_way(), 1);
  names().answer_again();
  Lock lock{client, name};
  EXPECT_TRUE(eventually([&] { return !error_of([&] { lock.lock(); }); }));
}

TEST_F(HangingResolver, ThatAnsweredTooLateIsAskedAgain) {
  names().set(host, {"127.0.0.2"});  // where nobody listens
  names().hang();
  // The second look-up has half of the timeout. After that, the library uses the old address.
  Lock lock{uri("retry_for=0&connect_timeout=2s"), name};
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), errc::connection_failed);
  ASSERT_TRUE(eventually([] { return names().under_way() == 1; }));
  names().answer_again();
  ASSERT_TRUE(eventually([] { return names().under_way() == 0; }));
  names().set(host, {"127.0.0.1"});
  EXPECT_TRUE(lock.try_lock_for(soon));
}

TEST_F(HangingResolver, LetsUnlockUseTheLastGoodAddress) {
  for (const bool fails : {false, true}) {
    Lock lock{uri("retry_for=100&connect_timeout=2s"), name, leased_for(60s)};
    lock.lock();
    fails ? names().set(host, {}, EAI_AGAIN) : names().hang();
    kill_connections();
    lock.unlock();
    EXPECT_FALSE(redis.exists(key));
    names().answer_again();
  }
}

TEST_F(HangingResolver, ThatDeniesTheNameTooLateLeavesTheLastGoodAddress) {
  Lock lock{uri("retry_for=100&connect_timeout=2s"), name, leased_for(60s)};
  lock.lock();
  names().set(host, {});
  for (int denial = 0; denial < 2; ++denial) {
    names().hang();
    kill_connections();
    EXPECT_NO_THROW(lock.extend());
    names().answer_again();
    ASSERT_TRUE(eventually([] { return names().under_way() == 0; }));
  }
}

TEST_F(AddressesOfAName, AreNotUsedWhileTheResolverDeniesTheName) {
  for (const int denial : {EAI_NONAME, EAI_NODATA}) {
    Lock lock{uri("retry_for=100&connect_timeout=20s"), name};
    EXPECT_FALSE(lock.locked());
    names().set(host, {}, denial);
    kill_connections();
    redis.reset_stats();
    EXPECT_THAT(message_of<Error>([&] { return lock.try_lock(); }),
                HasSubstr(::gai_strerror(denial)));
    EXPECT_EQ(redis.info("total_connections_received"), 0);
    names().set(host, {"127.0.0.1"});
    EXPECT_TRUE(lock.try_lock_for(soon));
  }
}

/// A signal handler that does nothing, called every two milliseconds in the thread of the test.
class Alarms : redis_lock::detail::Pinned {
 public:
  Alarms() {
    struct sigaction action{};
    action.sa_handler = [](int) {};
    ::sigaction(SIGALRM, &action, &before_);
    set(2000);
  }
  ~Alarms() {
    set(0);
    ::sigaction(SIGALRM, &before_, nullptr);
  }

 private:
  static void set(suseconds_t interval) {
    const itimerval timer{{0, interval}, {0, interval}};
    ::setitimer(ITIMER_REAL, &timer, nullptr);
  }

  struct sigaction before_{};
};

TEST(SignalsWhileConnecting, DoNotEndTheAttempt) {
  BusyServer server{Transport::tcp};
  sigset_t alarm, before;
  ::sigemptyset(&alarm);
  ::sigaddset(&alarm, SIGALRM);
  ::pthread_sigmask(SIG_BLOCK, &alarm, &before);  // for the thread that mends
  server.mend_soon();
  ::pthread_sigmask(SIG_SETMASK, &before, nullptr);
  Lock lock{server.uri("connect_timeout=15s&command_timeout=15s&retry_for=0"), "name",
            leased_for(60s)};
  const Alarms alarms;
  EXPECT_EQ(error_of([&] { return lock.try_lock(); }), std::error_code{});
  EXPECT_TRUE(lock.owns_lock());
}

TEST(SocketOfTheLibrary, IsClosedByExecFromItsCreationOn) {
  for (const auto transport : {Transport::tcp, Transport::unix_socket}) {
    RedisServer server{transport};
    Lock lock{server.uri(), "name", leased_for(60s)};
    connected = inherited = 0;
    lock.lock();
    EXPECT_GT(connected, 0);
    EXPECT_EQ(inherited, 0);
  }
}

/// Says its words to each client that connects, and hangs up.
class DisconnectingServer : public Service {
 public:
  explicit DisconnectingServer(const std::string& words) : Service(Transport::tcp) {
    start([this, line = words + "\r\n"] {
      while (!stopping()) {
        pollfd watched[]{{wake_up_.get(), POLLIN, 0}, {listener_.get(), POLLIN, 0}};
        system::poll(watched, 2, -1);
        if (watched[1].revents == 0) continue;
        system::send(accept().get(), line.data(), line.size(), system::no_signal);
      }
    });
  }
  ~DisconnectingServer() { stop(); }
};

struct LastWords {
  std::string words;
  errc code;
  bool is_final;
};
void PrintTo(const LastWords& last, std::ostream* stream) { *stream << last.words; }

class LastWordsOfAServer : public ::testing::TestWithParam<LastWords> {};

TEST_P(LastWordsOfAServer, AreReportedAndRetriedOnlyIfTransient) {
  const auto& [words, code, is_final] = GetParam();
  for (const std::string user : {"", ":password@"}) {
    DisconnectingServer server{'-' + words};
    const auto uri = "redis://" + user + address_of(server.endpoint());
    Lock lock{uri + (is_final ? "?retry_for=60s" : "?retry_for=400"), "name", leased_for(60s)};
    const Stopwatch watch;
    try {
      (void)lock.try_lock();
      FAIL() << "locked";
    } catch (const Error& error) {
      EXPECT_EQ(error.code(), code) << error.what();
      EXPECT_THAT(error.what(), HasSubstr(words));
    }
    if (is_final) {
      // Two releases make sure that nothing was acquired. One may go out twice.
      EXPECT_LE(server.accepted(), 4);
    } else {
      EXPECT_GE(watch.elapsed(), 400ms) << "it is retried until retry_for has elapsed";
      EXPECT_TRUE(eventually([&] { return server.accepted() > 4; })) << server.accepted();
    }
  }
}

INSTANTIATE_TEST_SUITE_P(
    All, LastWordsOfAServer,
    ::testing::Values(
        LastWords{"DENIED Redis is running in protected mode because protected mode is enabled",
                  errc::server_error, true},
        LastWords{"NOAUTH Authentication required.", errc::authentication_failed, true},
        LastWords{"ERR Protocol error: invalid multibulk length", errc::server_error, true},
        LastWords{"ERR Protocol error: unauthenticated bulk length", errc::authentication_failed,
                  true},
        LastWords{"ERR max number of clients reached", errc::server_error, false}),
    [](const auto& parameter) { return "Case" + std::to_string(parameter.index); });

}  // namespace
}  // namespace redis_lock_test
