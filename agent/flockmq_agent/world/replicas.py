"""Converts counters and task sets between their messages and their CRDTs.

A replica is named `device:incarnation`, so a device that lost its disk never reuses a name.
"""

from collections.abc import Iterable

from flockmq_agent.contract.limits import REPLICAS_MAX
from flockmq_agent.contract.messages import Count, TaskSet
from flockmq_agent.world.crdt.counters import PnCounter
from flockmq_agent.world.crdt.orset import OrSet

__all__ = [
    "counter_of",
    "prune_context",
    "replica_name",
    "task_set_of",
    "to_count",
]


def replica_name(device: str, incarnation: int) -> str:
    """Return the name of the replica that `device` writes in this incarnation."""
    return f"{device}:{incarnation}"


def counter_of(device: str, message: Count) -> PnCounter:
    """Return the counter that `device` published."""
    return PnCounter.of(
        {f"{device}:{incarnation}": pair for incarnation, pair in message.replicas.items()}
    )


def to_count(device: str, counter: PnCounter) -> Count:
    """Return the message for a counter, which contains only this device's own replicas.

    The replicas of earlier incarnations are summed into one, since every device joins all replicas with each message. A
    device's newest message replaces its earlier ones, so the total stays right.
    """
    own = sorted(
        (int(replica.removeprefix(device + ":")), pair)
        for replica, pair in counter.replicas()
        if replica.startswith(device + ":")
    )
    earlier, newest = own[:-1], own[-1:]
    if earlier:
        ups, downs = zip(*(pair for _, pair in earlier), strict=True)
        newest.insert(0, (earlier[-1][0], (sum(ups), sum(downs))))
    return Count(replicas={str(incarnation): pair for incarnation, pair in newest})


def task_set_of(message: TaskSet) -> OrSet:
    """Return the set that a device published."""
    return OrSet(
        {element: frozenset(dots) for element, dots in message.elements.items()}, message.context
    )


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
