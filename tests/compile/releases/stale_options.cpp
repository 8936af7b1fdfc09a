// An object file of another version, which knows only the layout of Options.

#include "stale.hpp"

#include <redis_lock/options.hpp>

redis_lock::Options default_options() { return {}; }
