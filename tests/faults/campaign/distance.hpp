#pragma once

#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <unistd.h>
#include <algorithm>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstdlib>
#include <cstring>
#include <functional>
#include <map>
#include <string>
#include <system_error>
#include <thread>
#include <utility>

namespace redis_lock_test::campaign {

using namespace std::chrono_literals;
using std::chrono::steady_clock;

/// Shell commands that route each packet for a loopback address through the device `far`. A packet
/// is delivered when it comes back from that device.
constexpr const char* routes = R"(set -e
ip link set far up mtu 65000 txqueuelen 10000
for option in route_localnet accept_local; do echo 1 >/proc/sys/net/ipv4/conf/far/$option; done
ip route add 127.0.0.0/8 dev far src 127.0.0.1 table 100
ip rule add pref 1 iif far lookup local
ip rule add pref 2 iif lo to 127.0.0.0/8 lookup 100
ip rule add pref 3 lookup local
ip rule del pref 0)";

[[noreturn]] inline void fail(const std::string& what) {
  throw std::system_error(errno, std::generic_category(), what);
}

/// Creates a TUN device, and returns the descriptor through which its packets are read and written.
inline int open_device(const std::string& name) {
  const int device = ::open("/dev/net/tun", O_RDWR | O_NONBLOCK | O_CLOEXEC);
  if (device < 0) fail("/dev/net/tun");
  ifreq request{};
  name.copy(request.ifr_name, sizeof request.ifr_name - 1);
  request.ifr_flags = IFF_TUN | IFF_NO_PI;
  if (::ioctl(device, TUNSETIFF, &request) != 0) fail("a network device");
  return device;
}

/// Moves this process into a new network namespace, in which all ports are free. Call it before any
/// other thread starts, because such a thread would stay in the old namespace. It needs root, or
/// the right to create a user namespace.
inline void enter_own_network() {
  if (::unshare(CLONE_NEWNET) != 0 && ::unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0)
    fail("a network of its own, which only root can have");
  if (std::system("ip link set lo up") != 0) {
    errno = EINVAL;
    fail("the program ip");
  }
}

/// A private network for this process and its children, which delays every TCP packet. Unix sockets
/// are not delayed. It needs root and the program `ip`, but no kernel module such as netem.
class DelayedNetwork {
 public:
  /// Returns the delay for a packet.
  using Way = std::function<std::chrono::microseconds(const std::string& packet)>;

  /// Must be constructed before any other thread starts. Throws std::system_error.
  explicit DelayedNetwork(Way way) : way_(std::move(way)) {
    enter_own_network();
    device_ = open_device("far");
    if (std::system(routes) != 0) {
      errno = EINVAL;
      fail("the routes of a network of its own");
    }
    thread_ = std::thread{[this] { carry(); }};
  }

  ~DelayedNetwork() {
    stopping_ = true;
    thread_.join();
    ::close(device_);
  }

 private:
  /// Reads each packet from the device, and writes it back after its delay.
  void carry() const {
    // All traffic passes through this thread, so it must run even if the machine is busy.
    const sched_param priority{1};
    static_cast<void>(::sched_setscheduler(0, SCHED_FIFO, &priority));
    std::multimap<steady_clock::time_point, std::string> packets;  // by the time of delivery
    std::string buffer(65536, '\0');
    while (!stopping_) {
      const auto rest = packets.empty() ? 100ms : packets.begin()->first - steady_clock::now();
      pollfd device{device_, POLLIN, 0};
      ::poll(&device, 1,
             std::max(
                 0, static_cast<int>(std::chrono::ceil<std::chrono::milliseconds>(rest).count())));
      for (ssize_t size = 0; (size = ::read(device_, buffer.data(), buffer.size())) > 0;) {
        auto packet = buffer.substr(0, static_cast<std::size_t>(size));
        const auto way = way_(packet);
        packets.emplace(steady_clock::now() + way, std::move(packet));
      }
      for (; !packets.empty() && packets.begin()->first <= steady_clock::now();
           packets.erase(packets.begin())) {
        const auto& packet = packets.begin()->second;
        // If the write fails, TCP resends the packet.
        static_cast<void>(!::write(device_, packet.data(), packet.size()));
      }
    }
  }

  const Way way_;
  int device_ = -1;
  std::atomic<bool> stopping_{false};
  std::thread thread_;
};

}  // namespace redis_lock_test::campaign
