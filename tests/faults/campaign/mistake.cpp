// The only file that is compiled separately for each variant of the campaign.

#include "mistake.hpp"

namespace redis_lock_test::campaign {

Mistake mistake() { return Mistake::REDIS_LOCK_MISTAKE; }

}  // namespace redis_lock_test::campaign
