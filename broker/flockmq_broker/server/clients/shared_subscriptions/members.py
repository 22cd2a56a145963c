"""The connected members of one shared subscription on all devices, and which device hands out a message.

Every device chooses the same one, without asking. The members have places on a ring, and the hash of the message's id
picks one (consistent hashing), so a device that joins or leaves changes only its own part. Its number of members
changes for messages published from a given time on, which is announced to the other devices before.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_broker.mesh.clock import LOGICAL_BITS
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from collections.abc import Collection

__all__ = ["LEAD", "STEPS_MAX", "Members", "MessageId", "Steps", "next_steps"]

MessageId = tuple[str, int]
"""Origin and hybrid clock of a message."""

STEPS_MAX: Final = 16
MEMBERS_MAX: Final = 1_024
"""Members on one device, of which 512 can be connected."""
LEAD: Final = 1_000 << LOGICAL_BITS
"""How long before it counts a change is announced. A mesh needs a tenth of that."""
_KNOWN: Final = 60_000 << LOGICAL_BITS
"""How long a former number is known. If a message is assigned anew, all devices must count as when it was published."""
_TOGETHER: Final = 250 << LOGICAL_BITS
"""Devices whose first members connect within this time divide the messages that have waited for them."""
_PLACES: Final = 32
"""Places of each member on the ring. The parts of two members then differ by a quarter."""

Steps = Annotated[
    list[tuple[int, Annotated[int, msgspec.Meta(ge=1, le=MEMBERS_MAX)]]],
    msgspec.Meta(max_length=STEPS_MAX),
]
"""From which hybrid clock a device has how many members. The first step is when it got the first one."""


def next_steps(steps: Steps, count: int, clock: int, lead: int) -> Steps:
    """Return the steps of a device that has `count` members at `clock`. It counts after `lead`."""
    if not count:
        return []
    if steps and steps[-1][1] == count:
        return steps
    steps, start = list(steps), clock + lead
    if (
        steps and steps[-1][0] > clock + lead * 3 // 4
    ):  # the last step does not count yet, so this one replaces it
        start = steps.pop()[0]
    steps.append((start, count))
    while len(steps) > 1 and (steps[1][0] < clock - _KNOWN or len(steps) > STEPS_MAX):
        steps[:2] = [(steps[0][0], steps[1][1])]
    return steps


class Members:
    """The connected members of one shared subscription."""

    def __init__(self) -> None:
        self._steps: dict[str, Steps] = {}
        self._holds: dict[str, int] = {}
        """By device: from which hybrid clock it holds all messages."""
        self._ring: list[tuple[int, str, int]] = []
        """Place, device, and the member's number there."""
        self._first = 0
        """Hybrid clock since which there have been members."""

    def __len__(self) -> int:
        """Return the number of devices with members."""
        return len(self._steps)

    def since(self, device: str) -> int:
        """Return from which hybrid clock a device has had members without a break; 0 if it has none."""
        steps = self._steps.get(device)
        return steps[0][0] if steps else 0

    def came_after(self, device: str, clock: int) -> bool:
        """Return whether a device has members, and did not get the messages of this hybrid clock itself."""
        return self._holds.get(device, 0) > clock

    def after(self, device: str) -> list[str]:
        """Return the other devices with members, in the order of their names, beginning after this one."""
        return sorted(self._steps.keys() - {device}, key=lambda name: (name < device, name))

    def set(self, device: str, steps: Steps, holds: int = 0) -> None:
        """Set the members of one device, and from which hybrid clock it holds all messages."""
        former = self._steps.get(device, [])
        if former == steps:
            return
        self._steps[device], self._holds[device] = steps, holds
        if not steps:
            del self._steps[device], self._holds[device]
        before, after = (max((count for _, count in each), default=0) for each in (former, steps))
        for number in range(min(before, after), max(before, after)):
            for place in _places(device, number):
                at = bisect_left(self._ring, (place, device, number))
                if after > before:
                    self._ring.insert(at, (place, device, number))
                else:
                    del self._ring[at]
        self._first = min((each[0][0] for each in self._steps.values()), default=0)

    def choose(
        self,
        message_id: MessageId,
        attempt: int,
        among: frozenset[str] | None = None,
        at: int = 0,
    ) -> str:
        """Return the device that hands out a message; empty if no member is connected.

        Args:
            message_id: The message.
            attempt: How many devices should have done so before, and did not.
            among: Devices that its origin knew; None: all.
            at: The hybrid clock whose members count; 0: that of the message.
        """
        if not self._steps:
            return ""
        origin, clock = message_id[0], at or message_id[1]
        ring, first = self._ring, self._first
        holders: Collection[str] = self._steps
        if among is not None and not self._steps.keys() <= among:
            known = [each for each in among if 0 < self.since(each) <= clock + LEAD]
            if known:
                holders, first = known, min(map(self.since, known))
        if clock < first + _TOGETHER:
            holders, clock = self._waiting_for(clock, holders)
        start = bisect_left(ring, (text_hash(f"{origin}\0{message_id[1]}"),))
        found: list[str] = []
        for place in range(start - len(ring), start):
            _, device, number = ring[place]
            if device not in found and device in holders and number < self._count(device, clock):
                if len(found) == attempt:
                    return device
                found.append(device)
        # None of them has the message. The others may have it from a device that has left.
        return sorted(self._steps)[(attempt - len(found)) % len(self._steps)]

    def _waiting_for(self, clock: int, devices: Collection[str]) -> tuple[Collection[str], int]:
        """Return who hands out a message from before there were members: the first devices with members that hold it.

        Returns also the hybrid clock by which their members count.
        """
        holders = {name for name in devices if self._holds[name] <= clock} or set(devices)
        first = min((self._steps[name][0][0] for name in holders), default=0)
        return holders, max(clock, first + _TOGETHER)

    def _count(self, device: str, clock: int) -> int:
        for start, count in reversed(self._steps[device]):
            if start <= clock:
                return count
        return 0


@lru_cache(MEMBERS_MAX)
def _places(device: str, number: int) -> list[int]:
    return [text_hash(f"{device}\0{number}\0{place}") for place in range(_PLACES)]
