"""This device's replicas of the fleet's observed-remove sets, on `task/{device}/{name}`.

An operation changes the joined set, and the device publishes the part of the result that it is responsible for: the
additions of its own replicas, and those of each other writer up to the last one that it has replaced or removed. Each
message therefore includes the one before it, and says so by `extends`. What others add later does not enlarge it.

A device with an empty or restored disk may unknowingly publish a replica that lacks part of its previous one. Each
device that had the previous replica notices that (`Sets.displaced`), and adds the missing part to its own.

An empty set gives up its place in a device's quota. A removed element may still stand in the replica of the device that
added it, so each device drops such elements once the set is empty. When no replica has any, each may be deleted.

An operation that has waited leaves later additions alone (`acceptance.py`). A dot has no time, but it is no later than
the stamp of the first replica in which this device has seen it. If that is from the wait, the order is unknown, and the
dot stays.
"""

# ruff: noqa: D102 - `StateWriter` documents the overridden methods

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import TASKS_MAX
from flockmq_agent.contract.messages import PayloadInvalid, encode
from flockmq_agent.contract.typed_names import id_for, normal_text
from flockmq_agent.operations.acceptance import Acceptance, SeenWrites
from flockmq_agent.operations.writer import StateWriter
from flockmq_agent.world.crdt.orset import Dot, OrSet
from flockmq_agent.world.kinds.sets import KIND, Sets, prune_context, to_task_set
from flockmq_agent.world.state.writer_quotas import CLASS_QUOTAS
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import get_logger, store_newest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

RANDOM_BITS: Final = 14
"""Random bits in the number of this start's replica. A restored disk may repeat an incarnation, and two starts with one
replica would give two additions the same dot. The bits above them keep replicas roughly in the order of their age."""
DELETED_MAX: Final = 1_024
"""Deleted replicas after which a device takes a new number anyway. Each number enlarges its other replicas."""
STAMPS_MAX: Final = 1_024
"""Replicas for whose dots the stamps are kept, and own additions whose time is. An estimate."""
_QUOTA: Final = CLASS_QUOTAS["task"]


class SharedSets(StateWriter):
    """The sets that one device writes."""

    def __init__(self, context: PartContext) -> None:
        super().__init__(context, KIND)
        local_device, self._sets = context.local_device, context.world.merge_of(Sets)
        local_device.node.read_back.prefixes += (self._prefix,)
        local_device.node.read_back.merged_prefixes += (f"flock/v1/{local_device.site}/task/",)
        # The listener of the counters comes first, and gives the world what was read back.
        local_device.node.read_back.listeners.append(
            lambda: asyncio.get_running_loop().call_soon(self.repair)
        )
        self._number = local_device.node.incarnation >> (RANDOM_BITS - 1) << RANDOM_BITS
        self._number += secrets.randbits(RANDOM_BITS)
        """The number of the replica under which this device adds."""
        self._deleted: set[str] = set()
        """The sets whose replicas it has deleted since it took that number."""
        self._unapplied: dict[str, tuple[int, OrSet]] = {}
        """By the id of a set: the clock and content of the newest own message, until the world has it."""
        self._costs: dict[str, int] = {}
        """By set: the memory that this device's replica takes in every world. The one that changed last is last."""
        self._first_stamps: dict[tuple[str, str], dict[Dot, int]] = {}
        """By set and other device: for each addition of that device, the stamp of the first replica that had it."""
        self._own_stamps: dict[tuple[str, Dot], int] = {}
        """By set and dot: the stamps of this device's latest additions that have not waited."""

    def listens(self) -> Listeners:
        return {"task": self._on_replica}

    def others_have_written(self, name: str) -> bool:
        own = self._sets.replicas.replica(key := id_for(name), self._local_device.device)
        return any(replica is not own for replica in self._sets.replicas.replicas(key))

    def seen_by(self, operation: Operation) -> SeenWrites:
        name, element = operation.arguments
        return SeenWrites(dict(sorted(_dots_of(self._joined(name), element))))

    def add(self, name: str, element: str, accepted: Acceptance | None = None) -> None:
        """Add an element. It gets a new dot even if it is present, which is what beats a concurrent removal."""
        joined = self._joined(name)
        if element not in joined.elements and len(joined.elements) >= TASKS_MAX:
            raise OperationRefused(
                f"the set {name} has {len(joined.elements)} elements, and the limit is {TASKS_MAX}",
                f"remove some first, or put thousands into a table, on local/flockmq/table/{name}/KEY/put",
            )
        if id_for(name) in self._deleted or len(self._deleted) > DELETED_MAX:
            # An absent device may still have the deleted context, which would cover a new addition with the same dot.
            self._number += 1
            self._deleted.clear()
        whole = joined.add(f"{self._local_device.device}:{self._number}", element)
        present = joined.elements.get(element, frozenset())
        replaced, added = self._earlier_dots(name, present, accepted), whole.elements[element]
        # A later dot stays beside the new one, since a removal may be next in the queue.
        whole = OrSet({**whole.elements, element: added | (present - replaced)}, whole.context)
        self._publish(name, whole, added | replaced)
        for dot in () if accepted else added:
            stamp = self._local_device.node.clock()
            store_newest(self._own_stamps, (id_for(name), dot), stamp, STAMPS_MAX)

    def remove(self, name: str, element: str, accepted: Acceptance | None = None) -> None:
        """Remove an element if it is present."""
        joined = self._joined(name)
        if removed := self._earlier_dots(name, _dots_of(joined, element), accepted):
            elements = {
                text: left for text, dots in joined.elements.items() if (left := dots - removed)
            }
            self._publish(name, OrSet(elements, joined.context), removed)

    def _earlier_dots(
        self, name: str, dots: frozenset[Dot], accepted: Acceptance | None
    ) -> frozenset[Dot]:
        """Return the additions among `dots` that are known to precede an operation."""
        if accepted is None:
            return dots
        earlier = frozenset(dot for dot in dots if self._precedes(id_for(name), dot, accepted))
        accepted.is_in_doubt |= earlier != dots
        return earlier

    def _precedes(self, key: str, dot: Dot, accepted: Acceptance) -> bool:
        device = dot[0].partition(":")[0]
        if accepted.seen.includes(*dot):
            return True
        if (
            device == self._local_device.device
        ):  # another client may have overtaken a late operation
            stamp = self._own_stamps.get((key, dot), 0) if accepted.seen.is_late else 0
            return not stamp or accepted.seen.includes(device, stamp) or accepted.follows(stamp)
        if (stamp := self._first_stamps.get((key, device), {}).get(dot, 0)) and accepted.follows(
            stamp
        ):
            return True
        # The dot may have come in a third device's replica, ahead of that of its own device.
        replica = self._sets.replicas.replica(key, device) or OrSet()
        stamp = self._local_device.node.retained.clock(
            f"flock/v1/{self._local_device.site}/task/{device}/{key}"
        )
        return not replica.unseen(frozenset([dot])) and accepted.follows(stamp)

    def check(self) -> None:
        self.repair()
        for key in list(self._costs):
            self._drop_removed(key)

    def _drop_removed(self, key: str) -> None:
        """Drop the elements from this device's replica of an empty set, so that all replicas can be deleted."""
        if self._own_replica(key).elements and not (joined := self._joined(key)).elements:
            with suppress(Refused, OperationRefused):  # the next check tries again
                self._publish(key, joined, ())

    def _on_replica(self, message: Delivered, _: object) -> None:
        if message.topic.startswith(self._prefix):
            name = message.topic.removeprefix(self._prefix)
            if name in self._unapplied and message.clock >= self._unapplied[name][0]:
                del self._unapplied[name]
            self._costs.pop(name, None)
            if payload := self._local_device.node.retained_value(message.topic):
                self._costs[name] = _QUOTA.cost(payload)
        else:
            device, key = message.topic.split("/")[-2:]
            # The world may already have a later replica than that of the message.
            self._note_stamps(key, device, self._local_device.node.retained.clock(message.topic))
            if (
                not (message.rebuild or self._local_device.node.has_stopped)
                and sum(self._costs.values()) > _QUOTA.safe_bytes / 2
            ):
                self._drop_removed(key)  # the place may be needed before the next check
        self.repair()

    def _note_stamps(self, key: str, device: str, stamp: int) -> None:
        replica = self._sets.replicas.replica(key, device) or OrSet()
        before = self._first_stamps.get((key, device), {})
        stamps = {dot: before.get(dot, stamp) for dots in replica.elements.values() for dot in dots}
        store_newest(self._first_stamps, (key, device), stamps, STAMPS_MAX)

    def repair(self) -> None:
        """Publish the changes that a superseded replica had, and that no retained replica has."""
        if self._local_device.node.has_stopped:
            return
        for name, displaced in list(self._sets.displaced.items()):
            joined = self._joined(name)
            whole = prune_context(joined.join(displaced), (joined, displaced))
            try:
                if not joined.covers(whole):
                    self._publish(name, whole, displaced.context.items())
            except Refused:
                continue  # the next call tries again
            except OperationRefused as error:
                logger.error(
                    "%s: a lost replica was not restored: %s", self._local_device.device, error
                )
            del self._sets.displaced[name]

    def _joined(self, name: str) -> OrSet:
        joined, unapplied = self._sets.joined(name), self._unapplied.get(id_for(name))
        return joined if unapplied is None else joined.join(unapplied[1])

    def _publish(self, name: str, whole: OrSet, dots: Iterable[Dot]) -> None:
        """Publish this device's replica: `whole`, restricted to its previous context extended by `dots`."""
        key, name = id_for(name), self._sets.name_of(name)
        replica = whole.restricted([*self._own_replica(key).context.items(), *dots])
        try:
            payload = encode(to_task_set(replica, name))
        except PayloadInvalid as error:
            raise OperationRefused(
                f"this device's replica of the set {name} would be too large ({error})",
                "remove the oldest elements first, at the devices that have added them, or use a table",
            ) from None
        cost = _QUOTA.cost(payload)
        self._make_room(key, cost)
        self._unapplied[key] = (
            self._local_device.publish_effect(self._prefix + key, payload),
            replica,
        )
        self._costs[key] = cost

    def _make_room(self, key: str, cost: int) -> None:
        """Delete the oldest replicas of empty sets until another replica fits the quota. Raises OperationRefused."""
        while sum(self._costs.values()) - self._costs.get(key, 0) + cost > _QUOTA.safe_bytes:
            empty = next(
                (other for other in self._costs if other != key and self._is_void(other)), ""
            )
            if not empty:
                is_any_empty = any(
                    not self._joined(other).elements for other in self._costs if other != key
                )
                raise OperationRefused(
                    f"this device's {len(self._costs)} sets fill its quota of {_QUOTA.safe_bytes // 1024} KiB",
                    "some of these sets are empty; try again when the devices that added to them have been reachable "
                    "for a second"
                    if is_any_empty
                    else "remove elements, so that a set becomes empty, or keep them in a table",
                )
            self._unapplied[empty] = (
                self._local_device.publish_effect(self._prefix + empty, b""),
                OrSet(),
            )
            del self._costs[empty]
            self._deleted.add(empty)

    def _is_void(self, key: str) -> bool:
        replicas = self._own_replica(key), *self._sets.replicas.replicas(key)
        return not any(replica.elements for replica in replicas)

    def _own_replica(self, key: str) -> OrSet:
        if key in self._unapplied:
            return self._unapplied[key][1]
        return self._sets.replicas.replica(key, self._local_device.device) or OrSet()


def _dots_of(joined: OrSet, element: str) -> frozenset[Dot]:
    """Return the dots of all spellings of an element. Release 0.9.0 has stored each element as it was typed."""
    spellings = (text for text in joined.elements if normal_text(text) == element)
    return frozenset(dot for text in spellings for dot in joined.elements[text])
