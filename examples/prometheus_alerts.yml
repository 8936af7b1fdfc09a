# Alerts for the metrics of prometheus.cpp. Adapt the thresholds to your service.
groups:
  - name: redis_lock
    rules:
      - alert: LockLost  # Work was done without the lock, or was stopped halfway.
        expr: increase(redis_lock_lost_total[15m]) > 0
      - alert: LockAbandoned  # A release has failed, so waiters may wait until the lease expires.
        expr: increase(redis_lock_abandoned_total[15m]) > 0
      - alert: LockWaitsLong  # The mean wait of the last five minutes is above 1 s.
        expr: rate(redis_lock_wait_seconds_total[5m]) / rate(redis_lock_acquired_total[5m]) > 1
      - alert: CannotLock  # Redis is unreachable, or replies with errors.
        expr: increase(redis_lock_failed_total[5m]) > 0
      - alert: LockGivenUp  # More than one attempt in ten times out.
        expr: >
          rate(redis_lock_timed_out_total[5m])
          / (rate(redis_lock_timed_out_total[5m]) + rate(redis_lock_acquired_total[5m])) > 0.1
      - alert: LockHeldWithoutEnd  # The holder may hang. See Options::max_hold.
        expr: >
          redis_lock_acquired_total - redis_lock_released_total
          - redis_lock_lost_total - redis_lock_abandoned_total > 0
          and rate(redis_lock_acquired_total[30m]) == 0
        for: 30m
      - alert: LockRenewalsFail  # Renewals keep failing, so locks may soon be lost.
        expr: increase(redis_lock_renewals_failed_total[5m]) > 10
        for: 6m  # longer than the range, so that the failures during one restart raise no alert
      - alert: RedisConnectionsBreak
        expr: rate(redis_lock_reconnects_total[5m]) > 0.1
        for: 15m
