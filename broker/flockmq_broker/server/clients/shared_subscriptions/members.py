"""Consistent hashing over a shared subscription's members: picks the device that hands out each message.

Every device picks the same device, without coordination. Each connected member has positions on a hash ring, and the
hash of the message's id selects one, so a device that joins or leaves changes only its own share. A change in a
device's member count is announced in advance, and applies to messages published from a given time on.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from collections.abc import Collection

MessageId = tuple[str, int]
"""The id of a message: its origin and its hybrid clock."""

STEPS_MAX: Final = 16
MEMBERS_MAX: Final = 1_024
"""Maximum members on one device, of which 512 can be connected."""
LEAD: Final = 1_000 << LOGICAL_BITS
"""How long in advance a change is announced, in hybrid clock units. A mesh needs a tenth of that."""
_HISTORY_SPAN: Final = 60_000 << LOGICAL_BITS
"""How long a former member count is remembered. When a message is reassigned, all devices must use the counts from the
time it was published."""
_TOGETHER: Final = 250 << LOGICAL_BITS
"""Devices whose first members connect within this time share the messages that waited for a member."""
_POSITIONS_PER_MEMBER: Final = 32
"""Ring positions (virtual nodes) per member. The shares of two members then differ by a quarter."""

MemberHistory = Annotated[
    list[tuple[int, Annotated[int, msgspec.Meta(ge=1, le=MEMBERS_MAX)]]],
    msgspec.Meta(max_length=STEPS_MAX),
]
"""The history of a device's member count, as (hybrid clock, count). The first step is when it got its first member."""


def next_steps(steps: MemberHistory, count: int, clock: int, lead: int) -> MemberHistory:
    """Return the history of a device that has `count` members at `clock`. The change takes effect after `lead`."""
    if not count:
        return []
    if steps and steps[-1][1] == count:
        return steps
    steps, start = list(steps), clock + lead
    if steps and steps[-1][0] > clock + lead * 3 // 4:
        # The last step is not in effect yet, so this one replaces it.
        start = steps.pop()[0]
    steps.append((start, count))
    while len(steps) > 1 and (steps[1][0] < clock - _HISTORY_SPAN or len(steps) > STEPS_MAX):
        steps[:2] = [(steps[0][0], steps[1][1])]
    return steps


class MemberRing:
    """The connected members of one shared subscription."""

    def __init__(self) -> None:
        self._steps: dict[str, MemberHistory] = {}
        self._holds: dict[str, int] = {}
        """By device: the hybrid clock from which it holds all messages."""
        self._ring: list[tuple[int, str, int]] = []
        """The sorted hash ring: position, device, and the member's index on that device."""
        self._first = 0
        """The hybrid clock since which the subscription has had members."""

    def __len__(self) -> int:
        """Return the number of devices with members."""
        return len(self._steps)

    def since(self, device: str) -> int:
        """Return the hybrid clock since which a device has continuously had members; 0 if it has none."""
        steps = self._steps.get(device)
        return steps[0][0] if steps else 0

    def came_after(self, device: str, clock: int) -> bool:
        """Return whether a device has members, but joined too late to receive the messages of this hybrid clock."""
        return self._holds.get(device, 0) > clock

    def after(self, device: str) -> list[str]:
        """Return the other devices with members, in the order of their names, beginning after this one."""
        return sorted(self._steps.keys() - {device}, key=lambda name: (name < device, name))

    def set(self, device: str, steps: MemberHistory, holds: int = 0) -> None:
        """Set a device's member history, and the hybrid clock from which it holds all messages."""
        former = self._steps.get(device, [])
        if former == steps:
            return
        self._steps[device], self._holds[device] = steps, holds
        if not steps:
            del self._steps[device], self._holds[device]
        before, after = (
            max((count for _, count in history), default=0) for history in (former, steps)
        )
        for number in range(min(before, after), max(before, after)):
            for position in _ring_positions(device, number):
                at = bisect_left(self._ring, (position, device, number))
                if after > before:
                    self._ring.insert(at, (position, device, number))
                else:
                    del self._ring[at]
        self._first = min((device_steps[0][0] for device_steps in self._steps.values()), default=0)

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
            attempt: The number of devices that were chosen before and failed to hand it out.
            among: The origin's division, the devices that it knew; None for all.
            at: The hybrid clock whose member counts apply; 0 for that of the message.
        """
        if not self._steps:
            return ""
        origin, clock = message_id[0], at or message_id[1]
        ring, first = self._ring, self._first
        candidates: Collection[str] = self._steps
        if among is not None and not self._steps.keys() <= among:
            joined = [device for device in among if 0 < self.since(device) <= clock + LEAD]
            if joined:
                candidates, first = joined, min(map(self.since, joined))
        if clock < first + _TOGETHER:
            candidates, clock = self._waiting_for(clock, candidates)
        start = bisect_left(ring, (text_hash(f"{origin}\0{message_id[1]}"),))
        skipped: list[str] = []
        for position in range(start - len(ring), start):
            _, device, number = ring[position]
            if (
                device not in skipped
                and device in candidates
                and number < self._count(device, clock)
            ):
                if len(skipped) == attempt:
                    return device
                skipped.append(device)
        # None of these devices has the message. The others may have received it from a device that has left.
        return sorted(self._steps)[(attempt - len(skipped)) % len(self._steps)]

    def _waiting_for(self, clock: int, devices: Collection[str]) -> tuple[Collection[str], int]:
        """Return the candidates for a message that predates all members: the first devices with members that hold it.

        Also returns the hybrid clock whose member counts apply.
        """
        candidates = {name for name in devices if self._holds[name] <= clock} or set(devices)
        first = min((self._steps[name][0][0] for name in candidates), default=0)
        return candidates, max(clock, first + _TOGETHER)

    def _count(self, device: str, clock: int) -> int:
        for start, count in reversed(self._steps[device]):
            if start <= clock:
                return count
        return 0


@lru_cache(MEMBERS_MAX)
def _ring_positions(device: str, number: int) -> list[int]:
    return [
        text_hash(f"{device}\0{number}\0{position}") for position in range(_POSITIONS_PER_MEMBER)
    ]
