"""Converts counters and task sets between their messages and their CRDTs.

A replica is named `device:incarnation`, so a device that lost its disk never reuses a name.
"""

from collections.abc import Iterable
from typing import Any

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.messages import Count, SupersededCount, TaskSet
from flockmq_agent.contract.payloads.counted import CountReset
from flockmq_agent.contract.typed_names import unless_id
from flockmq_agent.world.crdt.counters import PnCounter
from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.crdt.resets import Mark, Reset
from flockmq_agent.world.crdt.shares import Share, add_up

__all__ = [
    "counter_of",
    "prune_context",
    "replica_name",
    "share_of",
    "task_set_of",
    "to_count",
    "to_superseded_count",
    "to_task_set",
]


def replica_name(device: str, incarnation: int) -> str:
    """Return the name of the replica that `device` writes in this incarnation."""
    return f"{device}:{incarnation}"


def counter_of(device: str, message: Count) -> PnCounter:
    """Return the counter that `device` published."""
    return PnCounter.of(
        {f"{device}:{incarnation}": pair for incarnation, pair in message.replicas.items()}
    )


def share_of(message: Count, clock: int) -> Share:
    """Return the share in a message. Without starts that fit its sums, it covers all starts up to its `clock`."""
    ups, downs = add_up(message.replicas.values())
    listed_ups, listed_downs = add_up(message.starts.values())
    folded = ups - listed_ups, downs - listed_downs
    if min(folded) < 0 or not (message.starts or message.folded_until):
        return Share(clock, (ups, downs))
    reset = None
    if (given := message.reset) is not None:
        seen = tuple(map(Mark._make, given.seen))
        reset = Reset(given.clock, given.total, seen)
    return Share(message.folded_until, folded, message.starts, message.folded_from, reset)


def to_count(share: Share, start: int, incarnation: int, name: str = "") -> Count:
    """Return the message for a device's own share, in the start with this id and incarnation."""
    others = (sums for each, sums in share.starts.items() if each != start)
    earlier = add_up((share.folded, *others))
    replicas = {str(incarnation - 1): earlier} if any(earlier) else {}
    replicas[str(incarnation)] = share.starts.get(start, (0, 0))
    return Count(replicas=replicas, typed_name=unless_id(name), **_history_of(share))


def to_superseded_count(share: Share) -> SupersededCount:
    """Return the message for another device's share. Equal shares give equal messages."""
    return SupersededCount(replicas={"0": share.sums}, **_history_of(share))


def _history_of(share: Share) -> dict[str, Any]:
    reset = None
    if (held := share.reset) is not None:
        reset = CountReset(held.clock, held.total, tuple(each[:] for each in held.seen))
    return {
        "starts": dict(sorted(share.starts.items())),
        "folded_until": share.folded_until,
        "folded_from": share.folded_from,
        "reset": reset,
    }


def task_set_of(message: TaskSet) -> OrSet:
    """Return the set that a device published."""
    return OrSet(
        {element: frozenset(dots) for element, dots in message.elements.items()}, message.context
    )


def to_task_set(replica: OrSet, name: str = "") -> TaskSet:
    """Return the message for a replica that includes all earlier ones of its device."""
    elements = {element: tuple(sorted(dots)) for element, dots in replica.elements.items()}
    return TaskSet(elements, dict(replica.context), extends=True, typed_name=unless_id(name))


def prune_context(tasks: OrSet, published: Iterable[OrSet]) -> OrSet:
    """Return the set with its context pruned so that one more replica fits into its message.

    Replica names are dropped only if there are too many, earliest incarnations first. A device's latest replica stays,
    as it may still be in use. So does any replica whose dots appear in a published set, or removed tasks would
    reappear.

    Args:
        tasks: The join of all devices' sets.
        published: The sets that the devices have published.
    """
    excess = len(tasks.context) + 1 - REPLICAS_MAX
    if excess <= 0:
        return tasks
    oldest_first = sorted(tasks.context, key=lambda name: int(name.partition(":")[2]))
    latest = {name.partition(":")[0]: name for name in oldest_first}
    needed = {name for each in published for dots in each.elements.values() for name, _ in dots}
    needed.update(latest.values())
    dropped = frozenset([name for name in oldest_first if name not in needed][:excess])
    context = {name: seen for name, seen in tasks.context.items() if name not in dropped}
    return OrSet(tasks.elements, context)
