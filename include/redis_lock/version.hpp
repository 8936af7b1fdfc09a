// SPDX-License-Identifier: BSD-2-Clause
#pragma once

/// @file
/// Version of the library (https://semver.org), as numbers that the preprocessor can compare.

/// Increases with incompatible changes.
#define REDIS_LOCK_VERSION_MAJOR 4
/// Increases with new features.
#define REDIS_LOCK_VERSION_MINOR 0
/// Increases with bug fixes.
#define REDIS_LOCK_VERSION_PATCH 0

/// The whole version as one number: major * 10000 + minor * 100 + patch, so 10203 for 1.2.3.
#define REDIS_LOCK_VERSION \
  (REDIS_LOCK_VERSION_MAJOR * 10000 + REDIS_LOCK_VERSION_MINOR * 100 + REDIS_LOCK_VERSION_PATCH)
