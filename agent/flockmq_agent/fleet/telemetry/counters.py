"""Publishes this device's share of the fleet-wide counters: those of its agents, of obstacles, and of line crossings.

`count/{device}/{name}` holds this device's share, and the total is the sum over all devices. What sensors count is
published once a second. An agent's addition is published at once, since the agent waits for it to be stored. Counting
errors accumulate, so a user may correct a total; this device then adds the difference.

A device publishes its share at once, also without a link and from an empty or restored disk. Its message may then
supersede a share that it has never seen. Each world joins the two (`world/counts.py`). The device publishes the joined
share as soon as it knows it. Until then, the other devices retain the superseded share on `outdone-count/`. Plain
brokers and earlier releases do not do that, so the device also reads its shares back from each new neighbour
(`Node.recall`).
"""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import suppress
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, cast

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import COUNT_MAX, COUNTERS_WRITTEN_MAX
from flockmq_agent.contract.local_topics import COUNT_TOPIC
from flockmq_agent.contract.messages import Count, PayloadInvalid, SupersededCount, decode, encode
from flockmq_agent.world.crdt.shares import Share, Sums, add_up
from flockmq_agent.world.replicas import share_of, to_count
from flockmq_broker.api.topics import Delivered, topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World

__all__ = ["OBSTACLES_COUNT", "FleetCounters"]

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


class FleetCounters:
    """The fleet-wide counters that one device contributes to.

    Args:
        here: This device.
        world: The device's world.
    """

    def __init__(self, here: LocalDevice, world: World) -> None:
        self._here = here
        self._world = world
        self._prefix = f"flock/v1/{here.site}/count/{here.device}/"
        here.node.recall.prefixes += (self._prefix,)
        here.node.recall.listeners.append(
            lambda: asyncio.get_running_loop().call_soon(self._merge_recalled)
        )
        self._pending: dict[str, Sums] = {}
        """By counter: what sensors have counted since the last message."""
        self._own: dict[str, tuple[int, Sums]] = {}
        """By counter: the id under which this start counts, and what it has published under it."""

    def add(self, counts: Iterable[tuple[str, int]]) -> None:
        """Add (name, amount) pairs to the counters. Negative amounts count down."""
        for name, number in counts:
            self._add_pending(name, number)

    def add_now(self, name: str, amount: int) -> None:
        """Add an agent's amount to a counter, and publish the share in this turn.

        Raises:
            OperationRefused: The counter is flockmq's own, or a limit is reached.
            Refused: The mesh is full; try again later.
        """
        if name == OBSTACLES_COUNT:
            raise OperationRefused(
                f"flockmq itself counts {name}, as each appears", "choose another name"
            )
        self._add_now(name, amount)

    def correct(self, name: str, total: int) -> None:
        """Add whatever gives a counter this total. Raises what `add_now` does."""
        known = self._world.snapshot().counts.keys() | self._pending.keys() | self._own.keys()
        if name not in known:
            if total:
                raise OperationRefused(
                    f"nothing is counted as {name}; known are: {', '.join(sorted(known)) or 'none'}",
                    f"correct the name, or begin the count on {COUNT_TOPIC}{name}/add",
                )
            return
        applied = self._world.counts.share((self._here.device, name))
        start, sums = self._own.get(name, (0, (0, 0)))
        published = applied.join(Share(starts={start: sums}))
        current = self._world.counter(name).value + _net(published.sums) - _net(applied.sums)
        self._add_now(name, total - current)
        self._pending.pop(name, None)  # the new total includes it

    def on_share(self, message: Delivered) -> None:
        """Handle a message on `count/` that the world has applied."""
        device, name = message.topic.split("/")[-2:]
        if device != self._here.device:
            # The message has replaced the older share on this disk, so a kill before the next second would lose it.
            self._retain_if_superseded(device, name)
        if name not in self._own or message.topic != self._topic(name):
            return
        share = self._world.counts.share((self._here.device, name))
        is_new = message.incarnation == self._here.node.incarnation and not message.rebuild
        if is_new and share.folded_until == message.clock:
            del self._own[name]  # a program has replaced or deleted the share
        elif self._own[name][0] not in share.starts:
            self._add_pending(name, 0)  # a share of a lost disk has displaced this start

    def _merge_recalled(self) -> None:
        """Give the world the older shares and set replicas that the mesh has read back."""
        for topic, old in self._here.node.recall.take():
            message = Delivered(
                old.origin, 0, old.clock, old.rank, topic, old.payload, retained=True, rebuild=True
            )
            self._world.apply(message, time.monotonic_ns())

    def publish(self) -> None:
        """Publish this device's changed counters, and repair the shares whose retained message is incomplete."""
        here = self._here
        for name, added in list(self._pending.items()):
            if self._publish_share(name, added):
                del self._pending[name]
        for (device, name), known in list(self._world.counts.unsettled.items()):
            if device != here.device:
                self._retain_if_superseded(device, name)
            elif known.joined.sums != known.newest.sums:
                self._publish_share(name, (0, 0))
            elif known.newest != Share():
                for share_id in known.superseded:
                    here.delete(self._superseded_topic(device, name, share_id))

    def _add_now(self, name: str, amount: int) -> None:
        counts, key = self._world.counts, (self._here.device, name)
        is_new = name not in self._own and not any(counts.share(key).sums)
        if is_new and max(len(self._own), counts.number_of(key[0])) >= COUNTERS_WRITTEN_MAX:
            raise OperationRefused(
                f"this device has {COUNTERS_WRITTEN_MAX} counters, so {name} is not counted",
                f"delete an unused one by an empty message on {self._prefix}NAME",
            )
        message, own = self._next_share(name, _as_sums(amount))
        try:
            payload = encode(message)
        except PayloadInvalid:
            raise OperationRefused(
                f"this device's additions to {name} would exceed {COUNT_MAX}", "use a new counter"
            ) from None
        self._here.publish_effect(self._topic(name), payload)
        self._own[name] = own

    def _publish_share(self, name: str, added: Sums) -> bool:
        """Publish this device's joined share plus `added`. Return whether the node has accepted the message."""
        message, own = self._next_share(name, added)
        if not self._here.publish(self._topic(name), message):
            return False
        self._own[name] = own
        return True

    def _next_share(self, name: str, added: Sums) -> tuple[Count, tuple[int, Sums]]:
        """Return the message with further sums, and the entry for `_own` once it is published."""
        node = self._here.node
        share = self._world.counts.share((node.device, name))
        if share == Share() and (stored := node.retained_value(topic := self._topic(name))):
            with suppress(PayloadInvalid):  # the world has evicted a share that is still retained
                share = share_of(cast("Count", decode("count", stored)), node.retained_clock(topic))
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
        return to_count(share, start, node.incarnation), (start, sums)

    def _retain_if_superseded(self, device: str, name: str) -> None:
        """Publish another device's joined share if the retained values lack a part of it."""
        known = self._world.counts.unsettled.get((device, name))
        if known is None or known.is_retained:
            return
        share = known.joined
        starts = dict(sorted(share.starts.items()))
        message = SupersededCount(
            replicas={"0": share.sums}, starts=starts, folded_until=share.folded_until
        )
        share_id = blake2b(repr(message).encode(), digest_size=8).hexdigest()
        topic = self._superseded_topic(device, name, share_id)
        if not self._here.node.retained_value(topic):
            self._here.publish(topic, message)

    def _topic(self, name: str) -> str:
        return topic_names.count_topic(site=self._here.site, device=self._here.device, name=name)

    def _superseded_topic(self, device: str, name: str, share_id: str) -> str:
        site = self._here.site
        return topic_names.superseded_count_topic(
            site=site, device=device, name=name, share=share_id
        )

    def _add_pending(self, name: str, amount: int) -> None:
        if name in self._pending or len(self._pending) < COUNTERS_MAX:
            self._pending[name] = add_up((self._pending.get(name, (0, 0)), _as_sums(amount)))


def _as_sums(amount: int) -> Sums:
    return max(amount, 0), max(-amount, 0)


def _net(sums: Sums) -> int:
    return sums[0] - sums[1]
