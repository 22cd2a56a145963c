"""Chooses the device that can answer a request soonest.

The expected time is the round trip with transfer, the queue, and the inference, plus penalties for a low battery and
for heat. Offers come every few seconds, which is too seldom to balance by, so each answer says how many requests wait
there. Of the two best devices the less busy one is taken; otherwise all devices would ask the same one at once.

A device that fails is not asked for a while, doubled each time, and one that gave a wrong answer for longer.

Pure: time and the world's offers are arguments.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.limits import SERVED_MAX
from flockmq_agent.core.reports.fields import HelperStatus
from flockmq_agent.inference.offload.limits import (
    BAN_FIRST_S,
    BAN_MAX_S,
    FIRST_BYTES_PER_MS,
    FIRST_OVERHEAD_MS,
    HELPERS_MAX,
    SECOND_BEST_MAX,
    SUSPECT_FIRST_S,
    SUSPECT_MAX_S,
)
from flockmq_agent.inference.offload.scheduling.latency_estimate import UsualTime

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from flockmq_agent.contract.messages import Offer, Resources

__all__ = ["Helper", "Helpers", "Penalties"]

WEIGHT: Final = 0.2
"""Weight of the newest request in the usual overhead."""


class Penalties(NamedTuple):
    """Milliseconds that count against a device."""

    battery_ms: float = 50.0
    """With an empty battery; in proportion below half a charge."""
    heat_ms: float = 50.0
    """At HOT_C; in proportion from WARM_C."""


RECENT_S: Final = 1.0
"""How long the queue that an answer reported counts more than the one in the device's offer."""
WARM_C: Final = 70.0
HOT_C: Final = 85.0
"""A Raspberry Pi slows down from 80 degrees, and more at 85."""


class Helper(NamedTuple):
    """A device that can answer a request."""

    device: str
    offer: Offer
    expected_ms: float
    waiting: int
    is_timed: bool = True
    """Whether anything is known about the time that it takes."""


@dataclass(slots=True)
class _Known:
    """What this device has learned about another one."""

    overhead: dict[str, UsualTime] = field(default_factory=dict)
    """By name of the model: the usual time of a request without queue and inference."""
    waiting: int = 0
    """Requests that waited there at the last answer."""
    waiting_s: float = -math.inf
    """When that was."""
    asked: int = 0
    """Requests from here that are not answered."""
    answered: int = 0
    failures: int = 0
    """Failures in a row."""
    wrong: int = 0
    """Wrong answers."""
    banned_until_s: float = 0.0
    reason: str = ""
    """Why it is not asked."""


class Helpers:
    """The other devices, as one device sees them.

    Args:
        penalties: What counts against a device.
    """

    def __init__(self, penalties: Penalties) -> None:
        self._penalties = penalties
        self._known: dict[str, _Known] = {}
        self._offers: dict[str, dict[str, tuple[Offer, float]]] = {}
        """By id and by name, and by device: its offer and its penalty. Each device counts once, and so votes once."""

    def update(self, resources: Iterable[tuple[str, Resources]]) -> None:
        """Take note of what the devices offer that are alive."""
        self._offers = {}
        for device, each in resources:
            penalty_ms = self._penalty_ms(each)
            for offer in each.serves:
                for wanted in (offer.id, offer.name):
                    offers = self._offers.setdefault(wanted, {})
                    offers.setdefault(device, (offer, penalty_ms))

    def ranked(
        self,
        wanted: str,
        size_bytes: int,
        now_s: float,
        *,
        round_trips_ms: Mapping[str, float],
        without: Collection[str] = (),
    ) -> list[Helper]:
        """Return the devices that offer something, soonest answer first.

        Args:
            wanted: The id of a version or stage, or the name of a model.
            size_bytes: The size of the input.
            now_s: The time.
            round_trips_ms: The round trip to each neighbour.
            without: Devices that are not to be asked.
        """
        found = []
        for device, (offer, penalty_ms) in self._offers.get(wanted, {}).items():
            known = self._known.get(device)
            if device in without or (known is not None and now_s < known.banned_until_s):
                continue
            overhead = known.overhead.get(offer.name) if known is not None else None
            overhead_ms = overhead.ms(now_s) if overhead is not None else 0.0
            is_timed = bool(overhead_ms or offer.ms)
            if not overhead_ms:  # unknown
                overhead_ms = FIRST_OVERHEAD_MS + size_bytes / FIRST_BYTES_PER_MS
                overhead_ms += round_trips_ms.get(device, 0.0)
            waiting = offer.waiting
            if known is not None:
                recent = now_s - known.waiting_s < RECENT_S
                waiting = max(known.asked, known.waiting if recent else offer.waiting)
            expected_ms = overhead_ms + offer.ms * (waiting + 1) + penalty_ms
            found.append(Helper(device, offer, expected_ms, waiting, is_timed))
        return sorted(found, key=lambda helper: (helper.expected_ms, helper.device))

    @staticmethod
    def choose(ranked: list[Helper]) -> Helper | None:
        """Return the less busy one of the two best devices, or None."""
        if len(ranked) < 2 or ranked[1].expected_ms > SECOND_BEST_MAX * ranked[0].expected_ms:
            return ranked[0] if ranked else None
        return min(ranked[:2], key=lambda helper: helper.waiting)

    def on_asked(self, device: str) -> None:
        """Count a request that is sent to a device."""
        if device not in self._known and len(self._known) >= HELPERS_MAX:
            idle = (name for name, known in self._known.items() if not known.asked)
            self._known.pop(next(idle, next(iter(self._known))))
        self._known.setdefault(device, _Known()).asked += 1

    def on_answer(
        self, device: str, name: str, overhead_ms: float, waiting: int, now_s: float
    ) -> None:
        """Learn from an answer."""
        known = self._known.setdefault(device, _Known())
        known.asked = max(0, known.asked - 1)
        known.waiting, known.waiting_s = waiting, now_s
        known.answered += 1
        known.failures = 0
        if name not in known.overhead and len(known.overhead) >= SERVED_MAX:
            known.overhead.pop(next(iter(known.overhead)))
        known.overhead.setdefault(name, UsualTime(WEIGHT, forgets=True)).add(overhead_ms, now_s)

    def on_refusal(self, device: str, waiting: int, now_s: float) -> None:
        """Note that a device is too busy, or has just changed its version."""
        known = self._known.setdefault(device, _Known())
        known.asked = max(0, known.asked - 1)
        known.waiting, known.waiting_s = max(1, waiting), now_s

    def on_cancelled(self, device: str) -> None:
        """Forget a request whose answer is no longer needed."""
        known = self._known.setdefault(device, _Known())
        known.asked = max(0, known.asked - 1)

    def on_failure(self, device: str, reason: str, now_s: float) -> None:
        """Ask a device no more for a while, since it failed or did not answer."""
        known = self._known.setdefault(device, _Known())
        known.asked = max(0, known.asked - 1)
        if now_s < known.banned_until_s:
            return  # requests that were on their way together count as one
        known.failures += 1
        pause_s = min(BAN_MAX_S, BAN_FIRST_S * 2.0 ** min(known.failures - 1, 16))
        known.banned_until_s, known.reason = now_s + pause_s, reason

    def on_wrong_answer(self, device: str, now_s: float) -> None:
        """Trust a device less whose answer was wrong."""
        known = self._known.setdefault(device, _Known())
        known.wrong += 1
        pause_s = min(SUSPECT_MAX_S, SUSPECT_FIRST_S * 2.0 ** min(known.wrong - 1, 16))
        known.banned_until_s = max(known.banned_until_s, now_s + pause_s)
        known.reason = "its answer differed from that of the others"

    def report(self, now_s: float) -> dict[str, HelperStatus]:
        """Return how each device has answered, and why some are not asked."""
        return {
            device: HelperStatus(
                answered=known.answered,
                wrong=known.wrong,
                overhead_ms={
                    name: round(usual.ms(now_s), 2) for name, usual in known.overhead.items()
                },
                left_alone_s=max(0, math.ceil(known.banned_until_s - now_s)),
                reason=known.reason if now_s < known.banned_until_s else "",
            )
            for device, known in self._known.items()
        }

    def _penalty_ms(self, resources: Resources) -> float:
        penalties, penalty_ms = self._penalties, 0.0
        if resources.battery_percent is not None:
            penalty_ms += penalties.battery_ms * max(0.0, 1 - resources.battery_percent / 50)
        if resources.temperature_c is not None:
            heat = (resources.temperature_c - WARM_C) / (HOT_C - WARM_C)
            penalty_ms += penalties.heat_ms * min(1.0, max(0.0, heat))
        return penalty_ms
