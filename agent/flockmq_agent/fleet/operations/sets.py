"""This device's replicas of the fleet's observed-remove sets, on `task/{device}/{name}`.

An operation changes the joined set, and the device publishes the part of the result that it is responsible for: the
additions of its own replicas, and those of each other writer up to the last one that it has replaced or removed. Each
message therefore includes the one before it, and says so by `extends`. What others add later does not enlarge it.

A device with an empty or restored disk may unknowingly publish a replica that lacks part of its previous one. Each
device that had the previous replica notices that (`World.displaced_sets`), and adds the missing part to its own.
"""

from __future__ import annotations

import asyncio
import secrets
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import TASKS_MAX
from flockmq_agent.contract.messages import PayloadInvalid, encode
from flockmq_agent.world.crdt.orset import Dot, OrSet
from flockmq_agent.world.replicas import prune_context, replica_name, to_task_set
from flockmq_agent.world.writer_quotas import CLASS_QUOTAS
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered

__all__ = ["SharedSets"]

logger = get_logger(__name__)

RANDOM_BITS: Final = 14
"""Random bits in the number of this start's replica. A restored disk may repeat an incarnation, and two starts with one
replica would give two additions the same dot. The bits above them keep replicas roughly in the order of their age."""
_QUOTA: Final = CLASS_QUOTAS["task"]


class SharedSets:
    """The sets that one device writes."""

    def __init__(self, here: LocalDevice, world: World) -> None:
        self._here, self._world = here, world
        self._prefix = f"flock/v1/{here.site}/task/{here.device}/"
        here.node.recall.prefixes += (self._prefix,)
        here.node.recall.merged_prefixes += (f"flock/v1/{here.site}/task/",)
        # The listener of the counters comes first, and gives the world what was read back.
        here.node.recall.listeners.append(lambda: asyncio.get_running_loop().call_soon(self.repair))
        number = here.node.incarnation >> (RANDOM_BITS - 1) << RANDOM_BITS
        self._replica = replica_name(here.device, number + secrets.randbits(RANDOM_BITS))
        self._unapplied: dict[str, tuple[int, OrSet]] = {}
        """By set: the clock and content of the newest own message, until the world has it."""
        self._costs: dict[str, int] = {}
        """By set: the memory that this device's replica takes in every world."""

    def add(self, name: str, element: str) -> None:
        """Add an element. It gets a new dot even if it is present, which is what beats a concurrent removal.

        Raises:
            OperationRefused: A limit is reached.
            Refused: The mesh is full; try again later.
        """
        joined = self._joined(name)
        if element not in joined.elements and len(joined.elements) >= TASKS_MAX:
            raise OperationRefused(
                f"the set {name} has {len(joined.elements)} elements, and {TASKS_MAX} are possible",
                "remove some first, or use several sets",
            )
        whole = joined.add(self._replica, element)
        self._publish(name, whole, [*whole.elements[element], *joined.elements.get(element, ())])

    def remove(self, name: str, element: str) -> None:
        """Remove an element if it is present. Raises what `add` does."""
        joined = self._joined(name)
        if element in joined.elements:
            self._publish(name, joined.remove(element), joined.elements[element])

    def on_replica(self, message: Delivered) -> None:
        """Handle a message on `task/` after the world has."""
        if message.topic.startswith(self._prefix):
            name = message.topic.removeprefix(self._prefix)
            if name in self._unapplied and message.clock >= self._unapplied[name][0]:
                del self._unapplied[name]
            if payload := self._here.node.retained_value(message.topic):
                self._costs[name] = _QUOTA.cost(payload)
            else:
                self._costs.pop(name, None)
        self.repair()

    def repair(self) -> None:
        """Publish the changes that a superseded replica had, and that no retained replica has."""
        if self._here.node.has_stopped:
            return
        for name, displaced in list(self._world.displaced_sets.items()):
            joined = self._joined(name)
            whole = prune_context(joined.join(displaced), (joined, displaced))
            try:
                if not joined.covers(whole):
                    self._publish(name, whole, displaced.context.items())
            except Refused:
                continue  # the next call tries again
            except OperationRefused as error:
                logger.error("%s: a lost replica was not restored: %s", self._here.device, error)
            del self._world.displaced_sets[name]

    def _joined(self, name: str) -> OrSet:
        joined = self._world.task_set(name)
        return joined.join(self._unapplied[name][1]) if name in self._unapplied else joined

    def _publish(self, name: str, whole: OrSet, dots: Iterable[Dot]) -> None:
        """Publish this device's replica: `whole`, restricted to its previous context extended by `dots`."""
        here = self._here
        before = self._unapplied[name][1] if name in self._unapplied else self._own_replica(name)
        replica = whole.restricted([*before.context.items(), *dots])
        try:
            payload = encode(to_task_set(replica))
        except PayloadInvalid as error:
            raise OperationRefused(
                f"this device's replica of the set {name} would be too large ({error})",
                "remove the oldest elements first, at the devices that have added them, or use several sets",
            ) from None
        cost = _QUOTA.cost(payload)
        if sum(self._costs.values()) - self._costs.get(name, 0) + cost > _QUOTA.safe_bytes:
            raise OperationRefused(
                f"this device's {len(self._costs)} sets fill its quota of {_QUOTA.safe_bytes // 1024} KiB",
                f"remove elements, or delete an unused set by an empty message on {self._prefix}NAME, "
                "and likewise at each other device that has changed it",
            )
        topic = topic_names.task_topic(site=here.site, device=here.device, task=name)
        self._unapplied[name] = here.publish_effect(topic, payload), replica
        self._costs[name] = cost

    def _own_replica(self, name: str) -> OrSet:
        return self._world.task_replica(name, self._here.device) or OrSet()
