"""Publishes this device's share of the fleet-wide counters of obstacles and of line crossings seen by cameras.

`count/{device}/{name}` holds this device's share, and the total is the sum over all devices. Counting errors
accumulate, so a user may correct a total by publishing the right number on `local/flockmq/count/{name}/set`; this
device then adds the difference. The total is retained on `local/flockmq/count/{name}`.

A device publishes its share at once, also without a link and from an empty or restored disk. Its message may then
replace a share that it has never seen. Each world joins the two (`world/counts.py`). The device publishes the joined
share as soon as it knows it; until then, the devices that know it retain it on `outdone-count/`. Plain brokers and
earlier releases do not, so the device also recalls its shares from each new neighbour (`Node.recall`).
"""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.local_topics import COUNT_TOPIC
from flockmq_agent.contract.messages import OutdoneCount
from flockmq_agent.world.crdt.shares import Share, Sums, add_up
from flockmq_agent.world.replicas import to_count
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import Delivered, topic_names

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
STARTS_LISTED: Final = 8
"""Starts that a share lists, at 30 bytes each in every message. A lost share must turn up within that many."""
STARTS_LISTED_ALONE: Final = 64
"""Starts that a share lists without a link. Folding them sooner would cover the starts of a replaced disk."""
START_RANDOM_BITS: Final = 15
"""Random bits in a start's id, below the clock's millisecond: a restored board may also repeat its time."""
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
        here.node.recall.prefix = f"flock/v1/{here.site}/count/{here.device}/"
        self._pending: dict[str, _PendingCount] = {}
        self._own: dict[str, tuple[int, Sums]] = {}
        """By counter: the id under which this start counts, and what it has published under it."""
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

    def on_share(self, message: Delivered) -> None:
        """Handle a message on `count/` that the world has applied."""
        name = message.topic.rpartition("/")[2]
        if name not in self._own or message.topic != self._topic(name):
            return
        share = self._world.counts.share((self._here.device, name))
        is_new = message.incarnation == self._here.node.incarnation and not message.rebuild
        if is_new and share.folded_until == message.clock:
            del self._own[name]  # a program has replaced or deleted the share
        elif self._own[name][0] not in share.starts:
            self._pending_for(name)  # a share of a lost disk has displaced this start

    def publish(self) -> None:
        """Publish this device's changed counters, and the shares that the retained values lack."""
        here = self._here
        for topic, old in here.node.recall.take():
            message = Delivered(
                old.origin, 0, old.clock, old.rank, topic, old.payload, retained=True, rebuild=True
            )
            self._world.apply(message, time.monotonic_ns())
        for name, pending in list(self._pending.items()):
            correction = (
                0 if pending.total is None else pending.total - self._world.counter(name).value
            )
            added = pending.ups + max(correction, 0), pending.downs + max(-correction, 0)
            if self._publish_share(name, added):
                del self._pending[name]
        for (device, name), known in list(self._world.counts.unsettled.items()):
            if device != here.device:
                if not known.is_retained:
                    self._publish_outdone(device, name, known.joined)
            elif known.joined.sums != known.newest.sums:
                self._publish_share(name, (0, 0))
            elif known.newest != Share():
                for share_id in known.outdone:
                    here.delete(self._outdone_topic(device, name, share_id))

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

    def _publish_share(self, name: str, added: Sums) -> bool:
        """Publish all that this device is known to have counted, and more. Return whether the node has it."""
        node, topic = self._here.node, self._topic(name)
        share = self._world.counts.share((node.device, name))
        start, sums = self._own.get(name, (0, (0, 0)))
        if (
            start <= share.folded_until
        ):  # the first count, or the clock was behind that of a lost disk
            start = max(node.clock(), share.folded_until, *share.starts)
            start += 1 + secrets.randbits(START_RANDOM_BITS)
        sums = add_up((sums, added))
        share = share.join(Share(starts={start: sums}))
        listed = STARTS_LISTED if node.has_neighbours() else STARTS_LISTED_ALONE
        share = share.fold(max(listed, sum(each >= start for each in share.starts)))
        if not self._here.publish(topic, to_count(share, start, node.incarnation)):
            return False
        self._own[name] = start, sums
        return True

    def _publish_outdone(self, device: str, name: str, share: Share) -> None:
        starts = dict(sorted(share.starts.items()))
        message = OutdoneCount(
            replicas={"0": share.sums}, starts=starts, folded_until=share.folded_until
        )
        share_id = blake2b(repr(message).encode(), digest_size=8).hexdigest()
        topic = self._outdone_topic(device, name, share_id)
        if not self._here.node.retained_value(topic):
            self._here.publish(topic, message)

    def _topic(self, name: str) -> str:
        return topic_names.count_topic(site=self._here.site, device=self._here.device, name=name)

    def _outdone_topic(self, device: str, name: str, share_id: str) -> str:
        site = self._here.site
        return topic_names.outdone_count_topic(site=site, device=device, name=name, share=share_id)

    def _pending_for(self, name: str) -> _PendingCount | None:
        """Return the pending changes of a counter, creating the entry; None if COUNTERS_MAX is reached."""
        if name not in self._pending and len(self._pending) >= COUNTERS_MAX:
            return None
        return self._pending.setdefault(name, _PendingCount())
