"""Limits of inference offloading, each with its reason. Values marked as estimates were not measured."""

from typing import Final

STAGES_MAX: Final = 8
"""Maximum number of stages in one request; a manifest has the same limit."""
HEAD_BYTES_MAX: Final = 8 * 1024
"""Maximum size of the JSON header before a tensor. With eight stages and their timings it needs 1 KB."""

# Selecting a remote worker
REMOTE_WORKERS_MAX: Final = 256
"""Maximum number of remote workers whose statistics are kept. A device uses only the few fastest."""
REFRESH_S: Final = 0.5
"""Interval at which the offers of other devices are read. They are published every 5 s."""
FIRST_OVERHEAD_MS: Final = 2.0
"""Assumed overhead of a request, without round trip, queueing and inference, until it is measured. Typical values are 1
to 1.5 ms."""
FIRST_BYTES_PER_MS: Final = 10_000
"""Assumed transfer rate until the overhead is measured: that of a slow Wi-Fi network."""
SECOND_BEST_MAX: Final = 2.0
"""The second-best worker is considered only if its expected latency is at most this multiple of the best worker's."""
SLOW_S_MAX: Final = 60.0
"""Time without a new sample after which a slow device or model is no longer assumed to be slow. An estimate."""
BAN_FIRST_S: Final = 10.0
"""Initial suspension of a worker that failed, doubled with each failure. Petals begins with 15 s."""
BAN_MAX_S: Final = 600.0
"""Maximum suspension after failures, so that a repaired device is used again within ten minutes."""
SUSPECT_FIRST_S: Final = 60.0
"""Initial suspension after a wrong answer, which is worse than no answer. It doubles with each wrong answer."""
SUSPECT_MAX_S: Final = 86_400.0
"""Maximum suspension after wrong answers: one day."""

# Deadlines
MARGIN_MS: Final = 5.0
"""Safety margin: the local fallback starts this long, plus its typical run time, before the deadline. The value is an
estimate of an event loop stall."""

OWN_WAITING_MAX: Final = 1_024
"""Maximum number of local requests queued for one model. It equals the limit on a device's pending calls."""

# Answer cache
CACHE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Cache size for one model. Each entry also counts about 200 bytes of object overhead."""
CACHE_TRIAL: Final = 200
"""Number of requests after which the cache disables itself if its hit rate is below CACHE_HIT_RATE_MIN."""
CACHE_HIT_RATE_MIN: Final = 0.05
"""Minimum hit rate. Hashing 11 KB takes 9 to 19 us, and an inference of the smallest models 200 us, so below one hit in
twenty, lookups cost more than they save."""
CACHE_REST: Final = 5_000
"""Number of requests after which a disabled cache is enabled again."""
