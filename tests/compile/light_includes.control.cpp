#include <iostream>
#include <redis_lock/redis_lock.hpp>
