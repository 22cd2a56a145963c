"""Persists the state of rule values across restarts, in `rules.json` in the state folder.

Most values are published only when they change, and a dead sensor publishes nothing. Without this file, a device would
not know after a power cut that a door is open, since when, or that a sensor is silent. If a write fails, the rules keep
running, and the next start restores the last successful write.
"""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from flockmq_agent.contract.payloads.alert import Value
from flockmq_agent.core.downtime import Downtime, SavedClock
from flockmq_broker.api.node import wall_ms_of
from flockmq_broker.api.runtime import StoredValue

FILE: Final = "rules.json"
VALUES_MAX: Final = 4_096
"""Maximum number of saved values (about 600 KB). The most recently received ones are saved."""
PAUSE_S: Final = 10.0
"""Minimum interval between two writes, to limit the wear of SD cards."""
BYTES_PER_S: Final = 1_000
"""Write rate limit, which lengthens the interval for large files: at most 86 MB a day."""
REPEAT_S: Final = 600.0
"""Interval between writes while nothing changes. After a power cut, a silence is measured from the last write."""


class SavedRuleValue(msgspec.Struct, frozen=True):
    """The saved state of one value of a rule. Times are in seconds before the moment of writing."""

    rule: str
    when: str
    """The rule's value path. After an edit, the saved value applies only if the new path reads it too."""
    device: str
    name: str
    value: Value
    holds: bool | None
    """Whether the condition held."""
    since_s: float
    """When `holds` last changed."""
    heard_s: float
    """When the value was received."""
    deaf_s: float
    """How long the device was off since then, and could therefore receive nothing."""
    is_listed: bool = False
    """Whether the value's device had a status. If it had one and has none after the restart, it was removed."""
    on_s: float | None = None
    """When the last `on` alert began; `pause_s` is measured from then."""
    clock: int = 0
    """The hybrid clock of the value's message, by which the same reading is recognised after a restart."""
    is_dismissed: bool = False
    """Whether the rule ignores this value, since it has ended or its alert was deleted."""
    typed_name: str = ""
    """The name as it was typed, if `name` is derived from it."""
    sources: tuple[tuple[str, str], ...] = ()
    """See `endings.py`."""


class _File(msgspec.Struct):
    at_ms: int
    """When the file was written, by the hybrid clock."""
    values: list[SavedRuleValue]
    clock: SavedClock = SavedClock()
    site: str = ""
    """The site whose values these are; empty up to release 0.10.0."""


class RuleStateFile:
    """Reads and writes the saved rule state of one device.

    Args:
        folder: The device's state folder.
        site: The device's site. Values that were saved at another site are not restored.
    """

    def __init__(self, folder: Path, site: str = "") -> None:
        self._site = site
        consequence = "the rules start without their saved values"
        self._file = StoredValue(folder / FILE, _File, _File(0, []), consequence)
        self._downtime = Downtime(self._file.stored.at_ms, self._file.stored.clock)
        self._next_s = self._repeat_s = time.monotonic()

    def restore(self, clock: int) -> tuple[list[SavedRuleValue], int]:
        """Return the saved values and the time since they were saved, in nanoseconds."""
        self._downtime.settle(wall_ms_of(clock))
        stored = self._file.stored
        values = stored.values if stored.site in {"", self._site} else []
        return values, self._downtime.elapsed_ms(wall_ms_of(clock)) * 1_000_000

    def is_due(self, clock: int, *, has_changed: bool) -> bool:
        """Return whether the next write is due."""
        stored = self._file.stored
        has_stepped = self._downtime.has_stepped(stored.at_ms, stored.clock, wall_ms_of(clock))
        return time.monotonic() >= (self._next_s if has_changed or has_stepped else self._repeat_s)

    async def write(self, values: Sequence[SavedRuleValue], clock: int) -> None:
        """Save the most recently received values. A failure is logged, not raised."""
        newest = sorted(values, key=lambda value: value.heard_s)[:VALUES_MAX]
        state = _File(
            wall_ms_of(clock), newest, self._downtime.to_save(wall_ms_of(clock)), self._site
        )
        size_bytes = len(msgspec.json.encode(state))
        self._next_s = time.monotonic() + max(PAUSE_S, size_bytes / BYTES_PER_S)
        self._repeat_s = max(self._next_s, time.monotonic() + REPEAT_S)
        await self._file.save(state)
