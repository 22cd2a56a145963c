"""Quotas of the retained map: tracks the usage, and decides at publish time whether another value fits.

Each topic belongs to a quota group: user programs, flockmq's own topics, control, or tables. The group depends
only on the topic name, since all devices must evict the same values (`retained_map.py`). These names are all that the
mesh core knows of topics.md.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import (
    RETAINED_BYTES_MAX,
    RETAINED_CONTROL_BYTES_MAX,
    RETAINED_CONTROL_TOPICS_MAX,
    RETAINED_GROWTH_DIVISOR,
    RETAINED_OWN_BYTES_MAX,
    RETAINED_OWN_TOPICS_MAX,
    RETAINED_RECORDS_BYTES_MAX,
    RETAINED_RECORDS_MAX,
    RETAINED_TOPICS_MAX,
    RETAINED_WRITER_OWN_BYTES_MAX,
    RETAINED_WRITER_OWN_TOPICS_MAX,
)
from flockmq_broker.mesh.wire.bundle import is_device_id
from flockmq_broker.mesh.wire.topic_cache import remember

PROGRAMS: Final = 0
OWN: Final = 1
CONTROL: Final = 2
"""The quota groups of the retained map, in the order of eviction: programs, flockmq's own topics, control."""
TABLES: Final = 3
"""The quota group of the records on `table/{name}/{key}`."""
_GROUPS_BY_CLASS: Final = {
    "status": (CONTROL, 5),
    "model": (CONTROL, 5),
    "certificate": (CONTROL, 5),
    "revocation": (CONTROL, 5),
    "fleet-key": (CONTROL, 5),
    "count": (OWN, 6),
    "outdone-count": (OWN, 7),
    "unconfirmed-setting": (OWN, 6),
    "retired-certificate": (OWN, 5),
    "task": (OWN, 6),
    "hourly": (OWN, 6),
    "floor": (OWN, 6),
    "model-status": (OWN, 6),
    "setting": (OWN, 5),
    "device-setting": (OWN, 6),
    "link": (OWN, 6),
    "alert": (OWN, 7),
    "commands": (OWN, 5),
    "wanted": (OWN, 5),
}
"""By the fourth level of a topic: its quota group, and its number of levels. Lessons and landmarks count as program
values, since people and programs decide how many there are, and these must not crowd out a setting."""
_RECORD: Final = re.compile(r"flock/v1/[a-z0-9-]{1,32}/table/[^/]{1,64}/[^/]{1,64}")
_LOCAL_PREFIXES: Final = ("local/flockmq/", "$")
"""Prefixes of the topics on which a device reports its own state, and which never leave the device."""
_OWN_CHARACTERS_MAX: Final = 200
"""Upper bound on the length of flockmq's own topics. Longer topics skip the cache, which they would fill."""


_groups: Final[dict[str, int]] = {}


def is_record_topic(topic: str) -> bool:
    """Return whether a topic is that of a table's record."""
    return _RECORD.fullmatch(topic) is not None


def quota_group_of(topic: str) -> int:
    """Return the quota group of the retained map that a valid topic belongs to: PROGRAMS, OWN, CONTROL or TABLES."""
    if topic.startswith("flock/v1/"):
        cached_group = _groups.get(topic)
        if cached_group is not None:
            return cached_group
        if is_record_topic(topic):  # not cached, since a table has thousands of keys
            return TABLES
        return (
            remember(_groups, topic, _quota_group_of(topic))
            if len(topic) <= _OWN_CHARACTERS_MAX
            else PROGRAMS
        )
    return OWN if topic.startswith(_LOCAL_PREFIXES) else PROGRAMS


def _quota_group_of(topic: str) -> int:
    levels = topic.split("/")
    group, count = (
        _GROUPS_BY_CLASS.get(levels[3], (PROGRAMS, 0)) if len(levels) > 3 else (PROGRAMS, 0)
    )
    fits = len(levels) == count and is_device_id(levels[2]) and all(map(is_device_id, levels[4:]))
    return group if fits else PROGRAMS


def is_of_users(group: int) -> bool:
    """Return whether a quota group of the retained map holds users' values, rather than flockmq's own."""
    return group in {PROGRAMS, TABLES}


class QuotaUsage(NamedTuple):
    """Usage and limits of one quota group of the retained map."""

    topics: int
    topics_max: int
    size_bytes: int
    bytes_max: int


def _limits(group: int) -> tuple[int, int]:
    """Return the limits of a quota group of the retained map, in topics and bytes."""
    if group == CONTROL:
        return RETAINED_CONTROL_TOPICS_MAX, RETAINED_CONTROL_BYTES_MAX
    if group == TABLES:
        return RETAINED_RECORDS_MAX, RETAINED_RECORDS_BYTES_MAX
    if group == OWN:
        return RETAINED_OWN_TOPICS_MAX, RETAINED_OWN_BYTES_MAX
    return RETAINED_TOPICS_MAX, RETAINED_BYTES_MAX


class RetainedQuotas:
    """Tracks the usage of one retained map by quota group, and within each group by the publishing device."""

    __slots__ = ("_bytes", "_topics", "_writers")

    def __init__(self) -> None:
        self._topics = [0, 0, 0, 0]
        self._bytes = [0, 0, 0, 0]
        self._writers: dict[tuple[int, str], tuple[int, int]] = {}
        """By quota group and publishing device: the number of retained topics, and their bytes."""

    def count(self, topic: str, origin: str, size: int, sign: int) -> None:
        """Count a value that was added (1) or removed (-1); `size` is the signed length of value and topic."""
        group = quota_group_of(topic)
        self._topics[group] += sign
        self._bytes[group] += size
        topics, used_bytes = self._writers.pop((group, origin), (0, 0))
        if topics + sign:
            self._writers[group, origin] = topics + sign, used_bytes + size

    def fits(self, topic: str, size: int, present_size: int | None, writer: str) -> bool:
        """Return whether a value fits the quotas of its group. A replacement that is not larger always fits.

        One writer may fill the groups of programs and tables, but only a part of the other two.

        Args:
            topic: The value's topic.
            size: The length of the value, with its properties.
            present_size: The length of the value that it replaces; None if there is none.
            writer: The publishing device, if other devices have to store the value too.
        """
        group = quota_group_of(topic)
        topics_max, bytes_max = _limits(group)
        if present_size is not None:
            growth = size - present_size
            bytes_max += bytes_max // RETAINED_GROWTH_DIVISOR
        else:
            growth = size + len(topic)
            if self._topics[group] >= topics_max:
                return False
        if growth <= 0:
            return True
        topics, used_bytes = self._writers.get((group, writer), (0, 0))
        topics, used_bytes = topics + (present_size is None), used_bytes + growth
        has_topic = present_size is not None or topics <= RETAINED_WRITER_OWN_TOPICS_MAX
        within_quota = has_topic and used_bytes <= RETAINED_WRITER_OWN_BYTES_MAX
        return (is_of_users(group) or within_quota) and self._bytes[group] + growth <= bytes_max

    def usage(self, group: int) -> QuotaUsage:
        """Return the usage and limits of one quota group of the retained map."""
        topics_max, bytes_max = _limits(group)
        return QuotaUsage(self._topics[group], topics_max, self._bytes[group], bytes_max)
