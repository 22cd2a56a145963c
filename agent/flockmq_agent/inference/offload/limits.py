"""Limits of shared inference, each with its reason. "Guess" means that the number has not been measured."""

from typing import Final

STAGES_MAX: Final = 8
"""Stages in one request; a manifest has as many."""
HEAD_BYTES_MAX: Final = 8 * 1024
"""The description in front of a tensor: 1 KB with eight stages and their times."""

# Choosing a device
HELPERS_MAX: Final = 256
"""Devices whose times are remembered. A device asks those that answer soonest, which are few."""
REFRESH_S: Final = 0.5
"""How often the offers of the other devices are read. They are published every 5 s."""
FIRST_OVERHEAD_MS: Final = 2.0
"""Time of a request without queue and inference, besides the round trip, until one was measured: 1 to 1.5 ms."""
FIRST_BYTES_PER_MS: Final = 10_000
"""Speed of transfer until one was measured: a slow Wi-Fi network."""
SECOND_BEST_MAX: Final = 2.0
"""The second best device is considered if it takes at most so many times as long as the best."""
SLOW_S_MAX: Final = 60.0
"""How long a device or model that was slow counts as slow without a new request. Guess."""
BAN_FIRST_S: Final = 10.0
"""How long a device that failed is not asked, doubled each time. Petals begins with 15 s."""
BAN_MAX_S: Final = 600.0
"""Longest pause; a device that was repaired is asked again after ten minutes."""
SUSPECT_FIRST_S: Final = 60.0
"""The same after a wrong answer, which is worse than none."""
SUSPECT_MAX_S: Final = 86_400.0
"""The same: a day."""

# Answering in time
MARGIN_MS: Final = 5.0
"""How long before the deadline the device's own model begins, besides the time that it takes. Guess: a pause of the
event loop."""

OWN_WAITING_MAX: Final = 1_024
"""Requests of this device's programs that wait for one model: as many as its calls that wait for answers."""

# Answers that are kept
CACHE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Answers of one model, with about 200 bytes of objects each."""
CACHE_TRIAL: Final = 200
"""Requests after which a cache turns itself off if fewer than CACHE_SHARE_MIN were repeated."""
CACHE_SHARE_MIN: Final = 0.05
"""A digest of 11 KB takes 9 to 19 us, and an inference of the smallest models 200 us: below one hit in twenty, looking
costs more than it saves."""
CACHE_REST: Final = 5_000
"""Requests after which a cache that turned itself off tries again."""
