"""Limits of the history, with the reason for each number."""

from typing import Final

VALUES_MAX: Final = 1_000
"""Values in the history: 100 sensors with ten each. At most 50 MB a day."""
SILENT_HOURS: Final = 24
"""When all places are taken, values that were silent for so long make room: first those that were there for less."""
NEWCOMERS_MAX: Final = 16
"""Values beyond `VALUES_MAX` that are offered to the file each minute. Guess."""
ITEMS_UNTIL: Final = VALUES_MAX // 2
"""Numbers in arrays get no new place beyond this, so that they leave room for others."""
OWN_TIME: Final = "at_ms"
"""A field that many readings have. It only rises, so it is neither recorded nor shown."""
SLOTS: Final = 1_024
"""Numbers for values, a power of two above `VALUES_MAX`. An hour of a value is stored under `hour * SLOTS + value`."""
WAITING_MAX: Final = 60
"""Minutes that wait for a disk that cannot be written: 3 MB with 1,000 values."""
EVENTS_MAX: Final = 300
"""Events that the page shows: a busy day of a small fleet, at about 200 bytes each."""
NAMES_MAX: Final = 4
"""Devices that one event names; it counts the others."""
SECONDS_MAX: Final = 300
"""Seconds of latencies that the page shows."""
SPARE_BYTES: Final = 256 * 1024
"""Room that each step of writing leaves below the limit, since it needs up to 150 KB."""
STEP_VALUES: Final = 64
"""Values whose hour is packed in one transaction: with 2 KB each, SQLite's log stays below half a megabyte."""
LOG_PAGES: Final = 64
"""Pages in SQLite's log before it is folded into the file: 256 KB."""
VACUUM_PAGES: Final = 64
"""Pages by which a file is shortened in one transaction, after `mb` was lowered; for the same reason."""
PATHS_MAX: Final = 200
"""Values in one question of the page: the rows that it shows."""
MINUTES_MAX: Final = 3_650 * 24 * 60
"""As far as `days` allows."""
POINTS_MAX: Final = 500
"""Points of a value in one answer: one for every two or three pixels."""
