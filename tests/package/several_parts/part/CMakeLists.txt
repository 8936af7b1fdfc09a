find_package(redis_lock 2.0 REQUIRED)
get_target_property(library redis_lock::compiled INTERFACE_LINK_LIBRARIES)
get_target_property(copy ${library} REDIS_LOCK_COPY)
set_property(GLOBAL PROPERTY taken "${copy}")
