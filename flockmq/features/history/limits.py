"""Limits of the history, with the reason for each number."""

from typing import Final

VALUES_MAX: Final = 1_000
"""Maximum number of values in the history: 100 sensors with ten each. They take at most 50 MB a day."""
SILENT_HOURS: Final = 24
"""Silence after which a value may be evicted when all slots are taken. Values that were recorded for less than this
time are evicted first."""
NEWCOMERS_MAX: Final = 16
"""Number of values beyond `VALUES_MAX` that are offered to the file each minute. An estimate, not measured."""
ITEMS_UNTIL: Final = VALUES_MAX // 2
"""Number of used slots from which array items get no new slot, to leave capacity for other values."""
OWN_TIME: Final = "at_ms"
"""The timestamp field of many readings. It only rises, so it is neither recorded nor shown."""
SLOTS: Final = 1_024
"""Range of slot numbers, a power of two above `VALUES_MAX`. A block's id is `hour * SLOTS + slot`."""
WAITING_MAX: Final = 60
"""Maximum number of minutes buffered while the disk cannot be written: 3 MB with 1,000 values."""
EVENTS_MAX: Final = 300
"""Maximum number of events that the page shows: a busy day of a small fleet, at about 200 bytes each."""
NAMES_MAX: Final = 4
"""Maximum number of devices that one event names; the others are only counted."""
SECONDS_MAX: Final = 300
"""Seconds of latencies that the page shows."""
SPARE_BYTES: Final = 256 * 1024
"""Headroom below the size limit before each write step, which needs up to 150 KB."""
STEP_VALUES: Final = 64
"""Number of values whose hour is packed in one transaction. At 2 KB each, SQLite's WAL stays below 0.5 MB."""
LOG_PAGES: Final = 64
"""Number of pages in SQLite's WAL that triggers a checkpoint: 256 KB."""
VACUUM_PAGES: Final = 64
"""Pages by which one transaction shrinks the file after `mb` was lowered. The limit keeps the WAL small."""
PATHS_MAX: Final = 200
"""Maximum number of values in one history query: the rows that the page shows."""
MINUTES_MAX: Final = 3_650 * 24 * 60
"""Longest range of a history query, which is the maximum of `days`."""
STOPS_BYTES_MAX: Final = 100_000
"""Size of the stops in one response: two budgets of a minute, across which a minute of the clock can lie."""
POINTS_MAX: Final = 500
"""Maximum number of points per value in one response: one for every two or three pixels."""
