"""Adds to the fleet's counters: obstacles, and who crossed the lines of cameras.

`count/{device}/{name}` has this device's share, and the total is that of all devices. Miscounted people add up, so a
person may correct a total: whoever publishes it on `local/flockmq/count/{name}/set` makes this device count the
difference. The total itself is retained on `local/flockmq/count/{name}`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.local_topics import COUNT_TOPIC
from flockmq_agent.world.replicas import replica_name, to_count
from flockmq_broker.base.errors import Refused
from flockmq_broker.base.logs import get_logger
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World

__all__ = ["OBSTACLES_COUNT", "Counts"]

logger = get_logger(__name__)

OBSTACLES_COUNT: Final = "obstacles"
"""The counter of the obstacles that devices have reported."""
COUNTERS_MAX: Final = 512
"""Counters that wait to be published: 32 lines of 16 cameras."""
SET: Final = "/set"


@dataclass(slots=True)
class _Waiting:
    """What is not published yet."""

    ups: int = 0
    downs: int = 0
    total: int | None = None
    """What a person has said that the total was, before the above."""


class Counts:
    """The counters that one device adds to.

    Args:
        here: This device.
        world: The device's world.
    """

    def __init__(self, here: LocalDevice, world: World) -> None:
        self._here = here
        self._world = world
        self._waiting: dict[str, _Waiting] = {}
        self._totals: dict[str, int] = {}
        """The published totals."""

    def add(self, counts: Iterable[tuple[str, int]]) -> None:
        """Add to counters. Numbers below 0 count down."""
        for name, number in counts:
            waiting = self._wait(name)
            if waiting is not None and number > 0:
                waiting.ups += number
            elif waiting is not None:
                waiting.downs -= number

    def correct(self, topic: str, payload: bytes) -> None:
        """Set a total, from a message below `COUNT_TOPIC`."""
        name = topic.removeprefix(COUNT_TOPIC).removesuffix(SET)
        if not topic.endswith(SET):
            return  # a total of this device
        from flockmq_agent.contract.text.written_values import TableNotation  # noqa: PLC0415 - few devices need it

        meant = TableNotation(is_local=True).number(payload.decode(errors="replace"))
        total = int(meant) if meant is not None and meant == meant // 1 else -1
        known = self._world.snapshot().counts.keys() | self._waiting.keys()
        if not 0 <= total <= COUNT_MAX:
            logger.warning("%s: %r is no total; publish a number such as 12", topic, payload[:80])
        elif name not in known:
            logger.warning(
                "%s: nothing is counted as %r; known are: %s", topic, name, ", ".join(sorted(known))
            )
        else:
            self._waiting[name] = _Waiting(total=total)

    def publish(self) -> None:
        """Publish this device's counters that have changed. Two calls must be in different turns of the event loop."""
        here = self._here
        replica = replica_name(here.device, here.node.incarnation)
        for name, waiting in list(self._waiting.items()):
            counter = self._world.counter(name)
            if waiting.total is not None:
                counter = counter.add(replica, waiting.total - counter.value)
            counter = counter.add(replica, waiting.ups).add(replica, -waiting.downs)
            topic = topic_names.count_topic(site=here.site, device=here.device, name=name)
            if here.publish(topic, to_count(here.device, counter)):
                del self._waiting[name]

    def publish_totals(self) -> None:
        """Publish the fleet's totals that have changed to the clients of this device."""
        for name, total in self._world.snapshot().counts.items():
            if name == OBSTACLES_COUNT or self._totals.get(name) == total:
                continue
            try:
                self._here.node.publish_nowait(f"{COUNT_TOPIC}{name}", b"%d" % total, retained=True)
            except Refused as error:
                logger.warning("the total of %s was not published: %s", name, error)
            self._totals[name] = total

    def _wait(self, name: str) -> _Waiting | None:
        """Return what waits for a counter; None if too many wait."""
        if name not in self._waiting and len(self._waiting) >= COUNTERS_MAX:
            return None
        return self._waiting.setdefault(name, _Waiting())
