#pragma once

namespace redis_lock_test::campaign {

/// A deliberate mistake, with which a variant of the campaign shows that the checker finds it.
enum class Mistake {
  none,
  extra_holders,  ///< Readers ignore the writer gate, and a Semaphore grants one permit too many.
  no_signal,      ///< Some releases push no signal.
  no_renewal      ///< No lease is renewed, although the history records automatic renewal.
};

/// Returns the mistake of this program.
[[nodiscard]] Mistake mistake();

}  // namespace redis_lock_test::campaign
