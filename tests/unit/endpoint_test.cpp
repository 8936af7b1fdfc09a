#include <cerrno>
#include <cstdlib>
#include <sstream>
#include <string_view>

#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/pool/auth_loader.hpp>
#include <redis_lock/detail/pool/handshake.hpp>
#include <redis_lock/detail/protocol/error_messages.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>
#include <redis_lock/endpoint.hpp>

#include "replies.hpp"
#include "support/environment.hpp"

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::Address;
using redis_lock::Endpoint;
using ::testing::AllOf;

/// Tells what a URI says: all fields that differ from the defaults. Times are in microseconds.
std::string parsed(std::string_view uri) {
  const auto endpoint = Endpoint::parse(uri);
  const Endpoint defaults{};
  std::ostringstream all;
  const auto describe = [&](const char* name, const auto& value, const auto& usual) {
    if (value != usual) all << name << '=' << value << ' ';
  };
  const auto describe_time = [&](const char* name, std::chrono::microseconds value, auto usual) {
    describe(name, value.count(), std::chrono::microseconds{usual}.count());
  };
  const auto describe_addresses = [&](const std::vector<Address>& addresses) {
    for (const auto& each : addresses) all << '<' << each.host << '>' << each.port << ' ';
  };
  describe("host", endpoint.host, defaults.host);
  describe("port", endpoint.port, defaults.port);
  describe("path", endpoint.unix_socket, "");
  describe("user", endpoint.username, "");
  describe("password", endpoint.password, "");
  describe("db", endpoint.database, 0);
  describe("name", endpoint.client_name, "");
  describe("namespace", endpoint.key_namespace, "");
  describe_time("connect", endpoint.connect_timeout, defaults.connect_timeout);
  describe_time("command", endpoint.command_timeout, defaults.command_timeout);
  describe_time("retry", endpoint.retry_for, defaults.retry_for);
  describe("idle", endpoint.max_idle, defaults.max_idle);
  if (const auto& tls = endpoint.tls) {
    all << "tls ";
    describe("ca", tls->ca_file, "");
    describe("cert", tls->cert_file, "");
    describe("key", tls->key_file, "");
    describe("server", tls->server_name, "");
    describe("insecure", tls->insecure, false);
  }
  if (const auto& sentinel = endpoint.sentinel) {
    all << "sentinels ";
    describe_addresses(sentinel->addresses);
    describe("master", sentinel->master_name, "");
    describe("user", sentinel->username, "");
    describe("password", sentinel->password, "");
  }
  describe_addresses(endpoint.cluster);
  return all.str();
}

using Uris = std::vector<std::pair<std::string, std::string>>;

void expect_parsed(const Uris& table) {
  for (const auto& [uri, fields] : table) EXPECT_EQ(parsed(uri), fields) << uri;
}

TEST(Uri, NamesAServerAndItsUser) {
  expect_parsed(
      {{"redis://example.org", "host=example.org "},
       {"redis://ann:s3cr3t@h:6380/7", "host=h port=6380 user=ann password=s3cr3t db=7 "},
       {"redis://:s3cr3t@h", "host=h password=s3cr3t "},
       {"redis://ann@h:065", "host=h port=65 user=ann "},
       {"redis://ann:a@b:c@h:65535/", "host=h port=65535 user=ann password=a@b:c "},
       {"redis://[::1]", "host=::1 "},
       {"redis://[fe80::1%25eth0]:1/3?", "host=fe80::1%eth0 port=1 db=3 "},
       {"redis://a%3An:%40%2f%3F%25%fF+@h%2Ex", "host=h.x user=a:n password=@/?%\xff+ "}});
  EXPECT_EQ(Endpoint::parse("redis://:a%00b@h").password, (std::string{"a\0b", 3}));
}

TEST(Uri, NamesAUnixSocket) {
  expect_parsed({{"unix:///run/redis/redis.sock?db=4", "path=/run/redis/redis.sock db=4 "},
                 {"unix:///a%20b@c:d", "path=/a b@c:d "},
                 {"unix://ann:s3cr3t@/run/s", "path=/run/s user=ann password=s3cr3t "}});
}

TEST(Uri, HasParameters) {
  expect_parsed(
      {{"redis://h?connect_timeout=250&command_timeout=3s&retry_for=1m30s&client_name=web%2D1",
        "host=h name=web-1 connect=250000 command=3000000 retry=90000000 "},
       {"redis://h?max_idle=8", "host=h idle=8 "},
       {"redis://h?retry_for=0", "host=h retry=0 "}});
}

TEST(Uri, HasANamespaceInEveryScheme) {
  for (const std::string uri :
       {"redis://h", "rediss://h", "unix:///s", "redis+sentinel://h/m", "valkey+cluster://h"})
    EXPECT_EQ(Endpoint::parse(uri + "?namespace=shop:a%2Fb").key_namespace, "shop:a/b") << uri;
}

TEST(Uri, AllowsEvictionOnlyByTheWordTrue) {
  EXPECT_TRUE(Endpoint::parse("unix:///s?allow_eviction=true").allow_eviction);
  EXPECT_FALSE(Endpoint::parse("redis://h?allow_eviction=false").allow_eviction);
  EXPECT_THROW((void)Endpoint::parse("redis://h?allow_eviction=yes"), std::invalid_argument);
}

TEST(Uri, AsksForTlsByItsScheme) {
  expect_parsed(
      {{"rediss://ann:s3cr3t@h:6380/7", "host=h port=6380 user=ann password=s3cr3t db=7 tls "},
       {"rediss://h?ca_file=/etc/a%26b.pem&cert_file=c.pem&key_file=k.pem&server_name=x.example"
        "&insecure=true&max_idle=1",
        "host=h idle=1 tls ca=/etc/a&b.pem cert=c.pem key=k.pem server=x.example insecure=1 "},
       {"rediss://h?insecure=false", "host=h tls "}});
}

TEST(Uri, NamesSentinelsOrServersOfACluster) {
  expect_parsed(
      {{"redis+sentinel://ann:s3cr3t@s1:5000,s2,[::1]:5001/my%2Fmaster/3"
        "?sentinel_username=bob&sentinel_password=p%40&retry_for=30s",
        "user=ann password=s3cr3t db=3 retry=30000000 sentinels <s1>5000 <s2>26379 <::1>5001 "
        "master=my/master user=bob password=p@ "},
       {"rediss+sentinel://s1/m/?server_name=x", "tls server=x sentinels <s1>26379 master=m "},
       {"redis+cluster://:s3cr3t@h1,[2001:db8::1]:7000,h3:7001/",
        "password=s3cr3t <h1>6379 <2001:db8::1>7000 <h3>7001 "},
       {"rediss+cluster://h/0", "tls <h>6379 "}});
}

TEST(Uri, AcceptsValkeyAsItsScheme) {
  for (const std::string rest :
       {"://ann:s3cr3t@h:6380/7", "s://h?ca_file=a", "+sentinel://s1,s2/m/3", "s+sentinel://s1/m",
        "+cluster://h1,h2", "s+cluster://h1,h2"})
    EXPECT_EQ(parsed("valkey" + rest), parsed("redis" + rest)) << rest;
}

TEST(Uri, TakesTheDatabaseAsAParameterWithEveryScheme) {
  for (const std::string protocol : {"redis", "rediss", "valkey", "valkeys"}) {
    for (const auto* rest : {"://h?db=3", "://h/?db=3", "://h/3?db=3", "+sentinel://h/m?db=3",
                             "+cluster://h?retry_for=1&db=3"})
      EXPECT_EQ(Endpoint::parse(protocol + rest).database, 3) << protocol << rest;
  }
}

TEST(Uri, IgnoresSurroundingWhiteSpaceAndQuotes) {
  for (const std::string around : {"%\r\n", " \t% \n", "\"%\"\r\n", " ' %' ",
                                   "\xef\xbb\xbf%\xc2\xa0", "\xe2\x80\x8b\"%\"\xe2\x80\x8b"}) {
    const auto wrapped = [&](const std::string& uri) {
      return std::string{around}.replace(around.find('%'), 1, uri);
    };
    EXPECT_EQ(parsed(wrapped("unix:///run/s")), "path=/run/s ") << around;
    EXPECT_EQ(parsed(wrapped("redis://h?client_name=me")), "host=h name=me ") << around;
  }
  EXPECT_EQ(parsed("unix:///a 'b'"), "path=/a 'b' ");
  EXPECT_EQ(parsed("redis://:\xc2\xa0@h"), "host=h password=\xc2\xa0 ") << "may be meant";
}

/// What parse() complains of; empty if it does not.
std::string complaint(std::string_view uri) {
  return refusal_of([&] { return Endpoint::parse(uri); });
}

TEST(MalformedUri, IsRefusedWithTheReason) {
  const std::vector<std::pair<std::string, std::vector<std::string>>> table{
      {"the scheme is missing", {"", "localhost:6379", "redis:", "redis:/h", "redis+cluster:h"}},
      {"the scheme must be",
       {"://h", "http://h", "redisss://h", "REDIS://h", "redis+://h", "redis+sentinels://h/m",
        "redis+cluster+x://h", "unix+sentinel:///h", "+cluster://h", "sentinel://h/m",
        "valkeyss://h", "valkey+://h"}},
      {"'#'", {"redis://h/0#x", "redis://h#", "redis://h?client_name=a#b", "unix:///s#x"}},
      {"host is missing",
       {"redis://", "rediss:///0", "redis://:6379", "redis://u:p@:6379/0", "redis://[]",
        "redis://::1", "redis+sentinel://h1,,h2/m", "redis+cluster://", "redis+cluster://,h"}},
      {"the ']'", {"redis://[::1"}},
      {"text after the IPv6 address", {"redis://[::1]6379"}},
      {"name of the master is missing", {"redis+sentinel://h", "redis+sentinel://h//0"}},
      {"a Unix socket has no host", {"unix://host/path", "unix://path"}},
      {"path of the Unix socket is missing", {"unix://", "unix:///", "unix://u:p@"}},
      {"port must not be 0", {"redis://h:0", "rediss://[::1]:0", "redis+sentinel://h1:0,h2/m"}},
      {"port must be a number from 0 to 65535",
       {"redis://h:65536", "redis://h:-1", "redis://h:+1", "redis://h:", "redis://h: 1",
        "redis://h:1x", "redis://h:1:2", "redis+cluster://h1:1,h2:x",
        "redis://h:99999999999999999999"}},
      {"database must be a number from 0 to 2147483647",
       {"redis://h/abc", "redis://h/-1", "redis://h/1/2", "redis://h/2147483648",
        "redis+sentinel://h/m/x", "redis+cluster://h/x"}},
      {"db must be", {"unix:///s?db=-1", "unix:///s?db=", "redis://h?db=x"}},
      {"name different databases",
       {"redis://h/1?db=2", "redis://h/0?db=1", "valkey+sentinel://h/m/1?db=0"}},
      {"namespace must not be empty", {"redis://h?namespace=", "redis://h?namespace&db=1"}},
      {"max_idle must be",
       {"redis://h?max_idle=", "redis://h?max_idle=-1", "redis://h?max_idle=8s"}},
      {"insecure must be true or false", {"rediss://h?insecure", "rediss://h?insecure=1"}},
      {"retry_for must be a duration of 100 years at most",
       {"redis://h?retry_for", "redis://h?retry_for=ms", "redis://h?retry_for=1m30"}},
      {"connect_timeout must be", {"redis://h?connect_timeout=1 s"}},
      {"command_timeout must be", {"redis://h?command_timeout=999999999d"}},
      {"unknown parameter",
       {"redis://h?&", "redis://h?retry_for=1&&", "redis://h?Retry_for=1", "redis://h?ca_file=/f",
        "rediss://h?ca_path=/", "unix:///s?server_name=h", "redis://h?sentinel_password=x",
        "redis+cluster://h?sentinel_username=x"}},
      {"unknown parameter: number 2", {"redis://h?retry_for=1&x=1"}},
      {"\"ssl_cert_reqs\"; known are connect_timeout,",
       {"rediss://ann:s3cr3t@h?ssl_cert_reqs=none", "redis://h?db=1&ssl_cert_reqs=none"}},
      {"\"spin\"; known are", {"redis://h?spin=50us"}},
      {"\"verifyPeer\"; known are", {"redis://h?verifyPeer=NONE"}},
      {"behind the '?'; known are",
       {"redis://h:1?word", "redis://h:1?word=a@h", "redis://h?=a", "redis://h?w0rd=a"}},
      {", db", {"unix:///s?x=1", "redis://h?x=1"}},
      {", sentinel_username, sentinel_password", {"redis+sentinel://h/m?x=1"}},
      {", ca_file, cert_file, key_file, server_name, insecure", {"rediss://h?x=1"}},
      {"parameter given twice: retry_for", {"redis://h?retry_for=1&client_name=a&retry_for=2"}},
      {"password: '%'",
       {"redis://u:%@h", "redis://u:%4@h", "redis://u:%zz@h", "redis://u:%4g@h",
        "redis://u:%-1@h"}},
      {"user name: '%'", {"redis://%x@h"}},
      {"host: '%'", {"redis://h%"}},
      {"path: '%'", {"unix:///a%"}},
      {"name of the master: '%'", {"redis+sentinel://h/m%"}},
      {"client_name: '%'", {"redis://h?client_name=%1"}},
      {"sentinel_username: '%'", {"redis+sentinel://h/m?sentinel_username=%"}},
      {"sentinel_password: '%'", {"redis+sentinel://h/m?sentinel_password=%"}},
      {"ca_file: '%'", {"rediss://h?ca_file=%"}},
      {"cert_file: '%'", {"rediss://h?cert_file=%"}},
      {"key_file: '%'", {"rediss://h?key_file=%"}},
      {"server_name: '%'", {"rediss://h?server_name=%"}}};
  for (const auto& [reason, uris] : table) {
    for (const auto& uri : uris) EXPECT_THAT(complaint(uri), HasSubstr(reason)) << uri;
  }
}

/// URIs that end with the '=' of a parameter that takes free text.
std::vector<std::string> uris_before_free_text() {
  std::vector<std::string> all;
  for (const std::string name :
       {"namespace", "client_name", "sentinel_username", "sentinel_password", "ca_file",
        "cert_file", "key_file", "server_name"})
    all.push_back("rediss+sentinel://h/m?" + name + '=');
  return all;
}

TEST(MalformedUri, HasAValueThatSwallowsAParameter) {
  for (const auto& uri : uris_before_free_text()) {
    const auto spelling = uri.substr(uri.find('?') + 1) + "...&retry_for=...";
    for (const auto& [separator, escaped] :
         Uris{{"?", "%3F"}, {";", "%3B"}, {",", "%2C"}, {"; ", "%20"}, {"?x?", "%3F"}}) {
      EXPECT_THAT(complaint(uri + "s3cr3t" + separator + "retry_for=1m"),
                  AllOf(HasSubstr(spelling), HasSubstr(escaped), Not(HasSubstr("s3cr3t"))));
    }
  }
  for (const auto* uri :
       {"redis://h?namespace=a\\&db=1", "redis://h?namespace=a?&db=1", "redis://h?namespace=?db=1",
        "redis://h?namespace=a^&db=1", "redis://h?namespace=a`&db=1",
        "redis://h?namespace=a\\u0026db=1", "redis://h?namespace=a?ca_file=/f",
        "unix:///s?db=1&client_name=a?namespace=b&retry_for=1"})
    EXPECT_THAT(complaint(uri), HasSubstr("only '&' separates parameters")) << uri;
}

TEST(MalformedUri, SaysThatADelimiterInThePasswordMustBeEncoded) {
  for (const auto* uri : {"redis://ann:a/b@h", "redis://:a/b@h", "redis://ann:12/b@h:1/0",
                          "redis://ann:a@b/c@h", "redis://ann:a?b@h", "unix://ann:a/b@/s",
                          "redis+sentinel://ann:/b@h/m", "rediss+cluster://:a/b@h,i"})
    EXPECT_THAT(complaint(uri), HasSubstr("must be percent-encoded, as %2F or %3F")) << uri;
  for (const auto* uri : {"redis://ann:a@h:x/0", "redis://h:x/0", "unix:///a:b@c?x=1"})
    EXPECT_THAT(complaint(uri), Not(HasSubstr("percent-encoded"))) << uri;
}

TEST(MalformedUri, SaysHowToAskForTls) {
  for (const auto* uri :
       {"redis://h?ssl=true", "redis://h?TLS=1", "redis://h?ssl_cert_reqs=none", "redis+ssl://h",
        "redis://h?ca_file=a", "h:6380,password=sesame,ssl=True", "redis://h:6380,ssl=true"}) {
    EXPECT_THAT(complaint(uri), AllOf(HasSubstr("TLS needs the scheme rediss://"),
                                      ::testing::Not(HasSubstr("sesame"))));
  }
  for (const auto* uri : {"redis://tls_1?colour=red", "rediss://h?ssl_cert_reqs=none",
                          "redis://h?ssl=false", "redis://:insecure@h:x"})
    EXPECT_THAT(complaint(uri), ::testing::Not(HasSubstr("TLS")));
  EXPECT_THAT(complaint("redis+sentinel://h/m#insecure"), HasSubstr("rediss+sentinel://"));
  EXPECT_THAT(complaint("redis+cluster://h?tls=true"), HasSubstr("rediss+cluster://"));
  EXPECT_THAT(complaint("rediss://h?ssl=true"), HasSubstr("already asks for TLS"));
  EXPECT_THAT(complaint("rediss://h?tls=true"), HasSubstr("already asks for TLS"));
  EXPECT_THAT(complaint("rediss://h/#insecure"),
              AllOf(HasSubstr("insecure=true"), ::testing::Not(HasSubstr("%23"))));
  EXPECT_THAT(complaint("rediss://h/#other"), HasSubstr("%23"));
}

TEST(MalformedUri, HasAValueInQuotes) {
  for (const auto& uri : uris_before_free_text()) {
    for (const auto& [value, escaped] : Uris{{"\"s3cr3t\"", "%22"},
                                             {"'s3cr3t'&db=1", "%27"},
                                             {"''", "%27"},
                                             {"\\'s3cr3t\\'", "%5C%27"},
                                             {"\xe2\x80\x9cs3cr3t\xe2\x80\x9d", "%E2%80%9C"}}) {
      EXPECT_THAT(complaint(uri + value), AllOf(HasSubstr("stands in quotes"), HasSubstr(escaped),
                                                Not(HasSubstr("s3cr3t"))));
    }
  }
}

TEST(Uri, TakesAnyValueThatIsNotEvidentlyAMistake) {
  for (const std::string value : {"prod/2", "a,b", "shop:staging", "gr\xc3\xbcn", "a?b=c;d", "a;db",
                                  "a?dbs=1", "mydb=1", "db=1", "it's", "'", "\"a'", "a?", "a\\"}) {
    EXPECT_EQ(Endpoint::parse("redis://h?namespace=" + value).key_namespace, value);
    const auto uri = "redis+sentinel://h/m?sentinel_password=" + value + "&db=1";
    EXPECT_EQ(Endpoint::parse(uri).sentinel->password, value);
  }
  for (const auto& [encoded, value] :
       Uris{{"a%3Fdb=1", "a?db=1"}, {"a?db%3D1", "a?db=1"}, {"%22a\"", "\"a\""}})
    EXPECT_EQ(Endpoint::parse("redis://h?namespace=" + std::string(encoded)).key_namespace, value);
}

TEST(MalformedUri, ShowsAnInvisibleCharacterInIt) {
  for (const auto& [uri, escaped] : Uris{{"unix:///run/s\r\n?db=1", "%0D"},
                                         {"redis://h\xe2\x80\x8b:6379", "%E2%80%8B"},
                                         {"redis://h/\xc2\xa0x", "%C2%A0"},
                                         {"redis://h?retry_for=\x7fs", "%7F"},
                                         {"re\xc2\xadxdis://h", "%C2%AD"}}) {
    EXPECT_THAT(complaint(uri), HasSubstr("an invisible character is in it")) << escaped;
    EXPECT_THAT(complaint(uri), HasSubstr("write it as " + escaped)) << escaped;
  }
}

TEST(MalformedUri, IsQuotedWithoutWhatMayBeAPassword) {
  for (const auto& [uri, quoted] :
       Uris{{"redis://example.org/x", "redis://example.org/x"},
            {"redis://example.org:65536/3", "redis://example.org:***"},
            {"redis://ann:s3cr3t@example.org:65536/3", "redis://***@example.org:65536/3"},
            {"redis+sentinel://ann:s3cr3t@h1,h2", "redis+sentinel://***@h1,h2"},
            {"http://example.org", "http://example.org"},
            {"localhost:7000/2", "localhost:7000/2"},
            {"/run/redis.sock", "/run/redis.sock"}})
    EXPECT_THAT(complaint(uri), HasSubstr('"' + quoted + "\": ")) << uri;
}

/// Passwords that are, or are not, fit to stand in a URI as they are.
std::vector<std::string> passwords() {
  std::vector<std::string> all{"s3cr3t", "1?a=s3cr3t", "1?retry_for=1&s3cr3t", "1@2/s3cr3t@3"};
  for (const std::string odd : {"%", "%zz", "@", ":", "/", "//", "://", "/2/", "#", "[", "[::1]",
                                "?", "&", "=", " ", "\n", "\\", "\xff"}) {
    for (const std::string beside : {"", "1"}) {
      all.push_back(beside + odd + "s3cr3t");
      all.push_back("s3cr3t" + odd + beside);
    }
  }
  return all;
}

/// What may stand before a password (P).
const std::vector<std::string> heads = {"redis://ann:P",  "redis://:P",   "redis://a@b:P",
                                        "redis://ann%:P", "http://ann:P", "rediss://ann:P",
                                        "redis:/ann:P",   "redis:ann:P",  "redis//ann:P",
                                        "ann:P",          ":P",           "//ann:P",
                                        "unix://ann:P",   "unix:/ann:P"};

void expect_secret(const std::string& uri, const std::string& secret = "s3cr3t") {
  EXPECT_THAT(complaint(uri), Not(HasSubstr(secret))) << uri;
}
void expect_secret_in(std::string uri, const std::string& password) {
  expect_secret(uri.replace(uri.find('P'), 1, password));
}

TEST(MalformedUri, NeverShowsItsPassword) {
  for (const auto& password : passwords()) {
    for (const auto& head : heads) expect_secret_in(head + "@h:x", password);
    for (const std::string tail :
         {"", "h", "h:0", "h:1:2", "h/x", "h?x", "h?x=1", "h?retry_for=x", "[::1", "[::1]x", "@h:x",
          "h@i:x", "h:x/0?client_name=a@b", ":1", "/0", "/s?db=x", "/s%"})
      expect_secret_in("redis://ann:P@" + tail, password);
  }
}

/// The URI lacks the '@' and the host. In the password, text after an '@' or "//" then looks like a
/// host, and text after a '?' like the name of a parameter.
TEST(MalformedUri, NeverShowsAPasswordWithoutAHost) {
  for (const auto& password : passwords()) {
    if (password.find_first_of("@?") != password.npos || password.find("//") != password.npos)
      continue;
    for (const auto& head : heads) {
      for (const auto* tail : {"", "/0", ":1", "?retry_for=x"})
        expect_secret_in(head + tail, password);
    }
  }
  for (const auto* uri : {"redis://ann:P", "redis://:P", "redis://ann:1234P", "redis://P",
                          "unix://:P", "unix:///s?P", "redis://h?P", "redis://h?retry_for=1&P",
                          "redis://h?P=1", "redis+sentinel://h/m?P", "P", ":P", "//P", "http:P"}) {
    for (const auto* password : {"a?s3cr3t", "a?s3cr3t=1", "a?x&s3cr3t", "a?x=1&s3cr3t=2"})
      expect_secret_in(uri, password);
  }
  for (const auto* uri : {"redis://h:x?client_name=s3cr3t", "redis://h?client_name=s3cr3t%",
                          "redis://h?client_name=a@b&c=s3cr3t", "s3cr3t@h", "s3cr3t://x"})
    expect_secret(uri);
}

TEST(MalformedUri, TakesNoPasswordOfDigitsForAPort) {
  for (const auto* uri :
       {"redis://ann:1234?x", "redis://ann:1234/x", "redis://ann:1234567", "rediss://ann:1234/0/0",
        "redis+sentinel://ann:1234", "redis+cluster://ann:1234/x", "redis://ann:1234?x@h",
        "redis://:1234", "redis://:1234/0", "redis:/:1234", "redis://ann:1234@",
        "redis://ann:1234@h@", "redis://ann:1234?a=b@h"}) {
    EXPECT_THAT(complaint(uri), HasSubstr("malformed"));
    expect_secret(uri, "1234");
  }
}

TEST(MalformedUri, NeverShowsItsPasswordWhateverIsCutOrInserted) {
  const std::string whole = "redis://ann:s3cr3t@example.org:65536/x?retry_for=x";
  const auto password = whole.find("s3c");
  for (std::size_t at = 0; at < whole.size(); ++at) {
    expect_secret(whole.substr(0, at), "s3c");
    if (at < password || at >= whole.find('@'))
      expect_secret(std::string{whole}.erase(at, 1), "s3c");
    for (const char byte : std::string{"@:/?#%[]&= \n\0\xff"}) {
      auto changed = whole;
      changed.insert(at, 1, byte);
      expect_secret(changed, at <= password + 2 ? "cr3t" : "s3c");
    }
  }
}

/// Returns the error that refuses `uri`. If the URI is valid, returns the names that later errors
/// can quote.
std::string quotable_text(const std::string& uri) {
  namespace detail = redis_lock::detail;
  try {
    const auto endpoint = Endpoint::parse(uri);
    const auto tls = endpoint.tls.value_or(redis_lock::Tls{});
    auto text = detail::text_of(endpoint) + detail::path_without_password(tls.ca_file) +
                detail::without_misplaced_password(tls.server_name);
    for (const auto& address : endpoint.cluster) text += detail::text_of(address);
    if (endpoint.sentinel)
      text += detail::without_misplaced_password(endpoint.sentinel->master_name);
    return text;
  } catch (const std::invalid_argument& error) {
    return error.what();
  }
}

TEST(MalformedUri, HasAPasswordAfterAWrongSeparator) {
  for (const std::string head :
       {"redis://h", "redis://h/0", "redis://ann:pw@h/0", "h", "unix:///s", "redis+cluster://h,i",
        "redis+sentinel://h,i/m", "redis+sentinel://h:1/m/0", "rediss://h?ca_file=/f",
        "rediss://h?server_name=h"}) {
    for (const auto* separator :
         {"&", ";", ",", "/", " ", "", "#", "\\&", "&amp;", "%3F", "&db=1&"}) {
      for (const auto* name : {"sentinel_password=", "password=", "Password="}) {
        for (const auto* password : {"sesame", "a@sesame", "sesame@a", "a/sesame", "sesame:1",
                                     "a&sesame=", "a?sesame=", "sesame%"}) {
          auto uri = head + separator + name + password;
          // Without a path or query, the '@' must be encoded. Otherwise the URI is a valid
          // user@host, and errors name the host.
          const auto at = uri.find("@sesame");
          if (at < uri.find_first_of("/?", uri.find("//") + 2) && head != "h")
            uri.replace(at, 1, "%40");
          ASSERT_THAT(quotable_text(uri), Not(HasSubstr("sesame"))) << uri;
        }
      }
    }
  }
  EXPECT_THAT(complaint("redis://h?password=x"), HasSubstr("\"password\"; known are"));
  EXPECT_EQ(parsed("redis+sentinel://:password=@h/passwords&a=b?sentinel_password=password="),
            "password=password= sentinels <h>26379 master=passwords&a=b password=password= ");
}

TEST(MalformedUri, NeverShowsTheSentinelsPasswordWhateverIsMistyped) {
  const std::string whole = "redis+sentinel://h,i/m/0?db=0&sentinel_password=sesame";
  for (std::size_t at = 0; at < whole.find("sesame"); ++at) {
    expect_secret(std::string{whole}.erase(at, 1), "sesame");
    for (char typed = ' '; typed <= '~'; ++typed) {
      expect_secret(std::string{whole}.insert(at, 1, typed), "sesame");
      expect_secret(std::string{whole}.replace(at, 1, 1, typed), "sesame");
    }
  }
}

TEST(Secrets, DoNotMakeANameInvalid) {
  EXPECT_EQ(Endpoint::parse("unix:///password=no/s").unix_socket, "/password=no/s");
  EXPECT_EQ(Endpoint::parse("redis://password=1:pw@h").username, "password=1");
  EXPECT_EQ(Endpoint::parse("redis+sentinel://h/password=no").sentinel->master_name, "password=no");
  EXPECT_EQ(Endpoint::parse("rediss://h?key_file=/password=no").tls->key_file, "/password=no");
  EXPECT_EQ(Endpoint::parse("redis+cluster://h,password=").cluster.front().host, "h");
}

TEST(Secrets, AreRemovedFromTheNameOfAServer) {
  for (const auto& [uri, shown] : Uris{{"redis://h&auth=sesame", "h&***:6379"},
                                       {"redis://h -a sesame", "h ***:6379"},
                                       {"redis://ann%3Asesame%40h", "[***]:6379"},
                                       {"unix:///ann:sesame@/s", "***"},
                                       {"unix:///s&pass=sesame", "/s&***"},
                                       {"unix:///R&D/1.sock", "/R&D/1.sock"},
                                       {"unix:///a b/c=d/redis@1", "/a b/c=d/redis@1"},
                                       {"redis://[fe80::1%25lo]", "[fe80::1%lo]:6379"}})
    EXPECT_EQ(redis_lock::detail::text_of(Endpoint::parse(uri)), shown);
}

/// An environment variable for one test.
class EnvironmentVariable : public ::testing::Test {
 protected:
  static constexpr const char* name = "REDIS_LOCK_TEST_URL";
  void TearDown() override { set_variable(name, nullptr); }
  static void set(const std::string& value) { set_variable(name, value.c_str()); }

  /// What from_env() says of this value.
  static std::string complaint() {
    try {
      static_cast<void>(Endpoint::from_env(name));
    } catch (const redis_lock::Error& error) {
      EXPECT_EQ(error.code(), redis_lock::errc::not_configured);
      return error.what();
    }
    return {};
  }
};

TEST_F(EnvironmentVariable, HoldsAUri) {
  set("redis://ann:s3cr3t@h:1/2?retry_for=3");
  const auto endpoint = Endpoint::from_env(name);
  EXPECT_EQ(endpoint.host, "h");
  EXPECT_EQ(endpoint.retry_for, 3ms);
  EXPECT_EQ(endpoint.origin, name);
  EXPECT_EQ(Endpoint::parse("redis://h").origin, "");
}

TEST_F(EnvironmentVariable, IsRedisUrlUnlessAnotherIsNamed) {
  const char* const before = std::getenv("REDIS_URL");
  const std::string saved = before != nullptr ? before : "";
  set_variable("REDIS_URL", "redis://default.example");
  EXPECT_EQ(Endpoint::from_env().host, "default.example");
  set_variable("REDIS_URL", before != nullptr ? saved.c_str() : nullptr);
}

TEST_F(EnvironmentVariable, ThatIsUnsetOrEmptyIsNamed) {
  EXPECT_THAT(complaint(), HasSubstr("environment variable REDIS_LOCK_TEST_URL: it is not set"));
#ifndef _WIN32  // which has no empty variables
  set("");
  EXPECT_THAT(complaint(), HasSubstr("environment variable REDIS_LOCK_TEST_URL: it is empty"));
#endif
  EXPECT_THROW(static_cast<void>(Endpoint::from_env(nullptr)), std::invalid_argument);
}

TEST_F(EnvironmentVariable, ThatIsMalformedIsNamedButNotQuoted) {
  for (const auto& [value, reason] : Uris{{"s3cr3t", "scheme"},
                                          {"redis://ann:pw@s3cr3t:x", "port must be"},
                                          {"redis://s3cr3t?retry_for=1&x", "unknown parameter"}}) {
    set(value);
    EXPECT_THAT(complaint(),
                AllOf(HasSubstr("environment variable REDIS_LOCK_TEST_URL: malformed URI"),
                      HasSubstr(reason), Not(HasSubstr("s3cr3t"))));
  }
}

TEST(Credentials, AreReadForEachConnection) {
  Endpoint endpoint;
  endpoint.password = "first";
  redis_lock::detail::read_credentials(endpoint);
  EXPECT_EQ(endpoint.password, "first") << "there is no function";
  int reads = 0;
  endpoint.credentials = [&] {
    return redis_lock::Credentials{"app", "token" + std::to_string(++reads)};
  };
  for (const auto* const token : {"token1", "token2"}) {
    auto copy = endpoint;
    redis_lock::detail::read_credentials(copy);
    EXPECT_EQ(copy.username, "app");
    EXPECT_EQ(copy.password, token);
  }
}

TEST(Credentials, CallbackThatThrowsFailsTheAuthentication) {
  Endpoint endpoint;
  const auto failure = [&] {
    return failure_of_run([&] { redis_lock::detail::read_credentials(endpoint); });
  };
  endpoint.credentials = []() -> redis_lock::Credentials { throw std::runtime_error{"no token"}; };
  EXPECT_STREQ(failure().what(), "credentials: no token");
  endpoint.credentials = []() -> redis_lock::Credentials { throw 1; };
  EXPECT_EQ(failure().code(), redis_lock::errc::authentication_failed);
}

TEST(Credentials, AreNamedAsTheReasonOfARefusal) {
  using redis_lock::detail::refused_credentials;
  Endpoint endpoint;
  endpoint.password = "s3cr3t";
  const auto reply = error("ERR wrong number of arguments for 'auth' command");
  EXPECT_EQ(refused_credentials(reply, endpoint).what(), reply.text);
  endpoint.username = "h";
  EXPECT_THAT(refused_credentials(reply, endpoint).what(), HasSubstr("no user names"));
  EXPECT_FALSE(refused_credentials(reply, endpoint).is_transient());
  const auto mistaken = Endpoint::parse("redis://s3cr3t@localhost");
  EXPECT_THAT(refused_credentials(error("WRONGPASS"), mistaken).what(), HasSubstr(":password@"));
}

TEST(SocketError, IsNotTransientIfPermissionIsDenied) {
  EXPECT_FALSE(redis_lock::detail::failure_of_socket(EACCES).is_transient());
  EXPECT_TRUE(redis_lock::detail::failure_of_socket(ENOENT).is_transient());
}

TEST(SocketError, IsTransientIfAServiceHasNoBackend) {
  EXPECT_TRUE(redis_lock::detail::failure_of_socket(EPERM).is_transient());
}

TEST(Secrets, AreLeftOutWithTheEchoOfTheirCommand) {
  using redis_lock::detail::without_secrets;
  const auto endpoint = Endpoint::parse("redis://command:sesame%0A@host");
  for (const std::string name : {"'AUTH'", "`AUTH`", "'auth'", "'SENTINEL'"}) {
    const auto refusal = "ERR unknown command " + name;
    for (const auto* echo : {"", ", with args beginning with: 'command' 'sesame ' ", " ses"})
      EXPECT_EQ(without_secrets(refusal + echo, endpoint), refusal);
  }
  const std::string other = "ERR unknown command 'SELECT', with args beginning with: '3' ";
  EXPECT_EQ(without_secrets(other, Endpoint{}), other);
}

TEST(Secrets, AreRemovedAsWholeWords) {
  Endpoint endpoint;
  endpoint.username = "h";
  endpoint.password = std::string(100, 'p') + "!";
  const auto shown = [&](const std::string& text) {
    return redis_lock::detail::without_secrets(text, endpoint);
  };
  EXPECT_EQ(shown("for the 'auth' command"), "for the 'auth' command");
  EXPECT_EQ(shown("'h' '" + endpoint.password + "' h"), "'***' '***' ***");
  EXPECT_EQ(shown("'" + endpoint.password.substr(0, 40) + "'"), "'***'") << "cut by the server";
  endpoint.username = "user";
  endpoint.password = "password";
  EXPECT_EQ(shown("'user' 'password'"), "'***' '***'");
  const std::string refusal = "WRONGPASS invalid username-password pair or user is disabled.";
  EXPECT_EQ(shown(refusal + " (why)"), refusal + " (why)") << "it quotes neither";
  endpoint.username = "h";
  endpoint.password = "*";
  EXPECT_EQ(shown("* **"), "*** ******");
  endpoint.password = "s3cr3t";
  EXPECT_EQ(shown("an0s3cr3t1"), "an0***1") << "a long one is no part of a word";
}

}  // namespace
}  // namespace redis_lock_test
