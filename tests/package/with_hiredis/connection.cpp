#include "connection.hpp"

#include <memory>

redisContext* open_connection(const char* path) { return redisConnectUnix(path); }

bool has_key(redisContext* context, const char* key) {
  const std::unique_ptr<redisReply, void (*)(void*)> reply{
      static_cast<redisReply*>(redisCommand(context, "EXISTS %s", key)), freeReplyObject};
  return reply && reply->type == REDIS_REPLY_INTEGER && reply->integer == 1;
}
