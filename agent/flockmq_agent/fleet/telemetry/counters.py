"""Publishes this device's share of the fleet-wide counters of obstacles and of line crossings seen by cameras.

`count/{device}/{name}` holds this device's share, and the total is the sum over all devices. Counting errors
accumulate, so a user may correct a total by publishing the right number on `local/flockmq/count/{name}/set`; this
device then adds the difference. The total is retained on `local/flockmq/count/{name}`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.local_topics import COUNT_TOPIC
from flockmq_agent.world.replicas import replica_name, to_count
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World

__all__ = ["OBSTACLES_COUNT", "FleetCounters"]

logger = get_logger(__name__)

OBSTACLES_COUNT: Final = "obstacles"
"""Name of the counter of obstacles that devices have reported."""
COUNTERS_MAX: Final = 512
"""Maximum number of counters with unpublished changes: 32 lines for each of 16 cameras."""
SET: Final = "/set"


@dataclass(slots=True)
class _PendingCount:
    """The unpublished changes of one counter."""

    ups: int = 0
    downs: int = 0
    total: int | None = None
    """A corrected total from a user, which is applied before `ups` and `downs`."""


class FleetCounters:
    """The fleet-wide counters that one device contributes to.

    Args:
        here: This device.
        world: The device's world.
    """

    def __init__(self, here: LocalDevice, world: World) -> None:
        self._here = here
        self._world = world
        self._pending: dict[str, _PendingCount] = {}
        self._totals: dict[str, int] = {}
        """The totals that were last published locally."""

    def add(self, counts: Iterable[tuple[str, int]]) -> None:
        """Add (name, amount) pairs to the counters. Negative amounts count down."""
        for name, number in counts:
            pending = self._pending_for(name)
            if pending is not None and number > 0:
                pending.ups += number
            elif pending is not None:
                pending.downs -= number

    def correct(self, topic: str, payload: bytes) -> None:
        """Apply a user's correction of a total, from a message below `COUNT_TOPIC`."""
        name = topic.removeprefix(COUNT_TOPIC).removesuffix(SET)
        if not topic.endswith(SET):
            return  # a total that this device published itself
        from flockmq_agent.contract.text.written_values import TableNotation  # noqa: PLC0415 - few devices need it

        parsed = TableNotation(is_local=True).number(payload.decode(errors="replace"))
        total = int(parsed) if parsed is not None and parsed == parsed // 1 else -1
        known = self._world.snapshot().counts.keys() | self._pending.keys()
        if not 0 <= total <= COUNT_MAX:
            logger.warning(
                "%s: %r is not a total; publish a number such as 12", topic, payload[:80]
            )
        elif name not in known:
            logger.warning(
                "%s: nothing is counted as %r; known are: %s", topic, name, ", ".join(sorted(known))
            )
        else:
            self._pending[name] = _PendingCount(total=total)

    def publish(self) -> None:
        """Publish this device's changed counters. Call at most once per turn of the event loop."""
        here = self._here
        replica = replica_name(here.device, here.node.incarnation)
        for name, pending in list(self._pending.items()):
            counter = self._world.counter(name)
            if pending.total is not None:
                counter = counter.add(replica, pending.total - counter.value)
            counter = counter.add(replica, pending.ups).add(replica, -pending.downs)
            topic = topic_names.count_topic(site=here.site, device=here.device, name=name)
            if here.publish(topic, to_count(here.device, counter)):
                del self._pending[name]

    def publish_totals(self) -> None:
        """Publish changed fleet totals to the clients of this device."""
        for name, total in self._world.snapshot().counts.items():
            if name == OBSTACLES_COUNT or self._totals.get(name) == total:
                continue
            try:
                self._here.node.publish_nowait(f"{COUNT_TOPIC}{name}", b"%d" % total, retained=True)
            except Refused as error:
                logger.warning("the total of %s was not published: %s", name, error)
            self._totals[name] = total

    def _pending_for(self, name: str) -> _PendingCount | None:
        """Return the pending changes of a counter, creating the entry; None if COUNTERS_MAX is reached."""
        if name not in self._pending and len(self._pending) >= COUNTERS_MAX:
            return None
        return self._pending.setdefault(name, _PendingCount())
