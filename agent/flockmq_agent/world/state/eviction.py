"""`Eviction`: keeps a world's memory bounded, whatever the fleet publishes.

Two bounds apply. Each device has a memory quota for each topic class (`writer_quotas.py`), so that a program which
keeps inventing topics evicts only its own values. Each map of registers also has a limit for the whole fleet.
"""

from typing import Final

from flockmq_agent.contract.messages import Alert, Obstacle, Payload
from flockmq_agent.world.crdt.registers import Register
from flockmq_agent.world.state.store import WorldStore
from flockmq_agent.world.state.writer_quotas import CLASS_QUOTAS, WriterQuotas
from flockmq_broker.api.topics import Delivered

DELETED_LANDMARKS_MAX: Final = 1_024
"""Maximum tombstones of landmarks: five minutes at 200 removals a minute. Each has a new topic, so they would otherwise
fill the world. The mesh keeps its own, on which a world also relies after a restart."""


class Eviction:
    """Chooses the topics that exceed a quota or a limit, and removes them from the store."""

    def __init__(self, store: WorldStore) -> None:
        self._store = store
        self._maps = store.retained, store.best_effort, store.obstacles, store.track_reports
        self.quotas = WriterQuotas()
        self.gone_obstacles: dict[str, None] = {}
        """The topics of the obstacles whose newest event is a removal that hides no report, the oldest first."""
        self._deleted_landmarks: dict[str, None] = {}
        """The topics of the deleted landmarks, the oldest first."""
        self.evicted_count = 0

    def charge(self, class_name: str, message: Delivered) -> int:
        """Charge a stored message to its origin's quota, and evict that device's oldest values if it is exceeded.

        Returns:
            The payload size up to which the topic's next messages need no new charge, since all small payloads cost
            the same. After a large payload it is -1, as any successor may change the cost.
        """
        quota = CLASS_QUOTAS[class_name]
        cost = quota.cost(message.payload)
        if self.quotas.charge(message.topic, message.origin, class_name, cost):
            registers = self._store.registers_by_class[class_name]
            excess = self.quotas.excess(
                message.origin, class_name, lambda topic: _eviction_order(registers.get(topic))
            )
            self.evicted_count += self._store.remove(registers, excess)
        return quota.small_bytes if cost == quota.small_cost else -1

    def note_obstacle(self, topic: str, event: Obstacle) -> None:
        """Record whether an obstacle is gone. Those are evicted first, so that they never displace a present one."""
        if _is_dispensable(event):
            self.gone_obstacles[topic] = None
        else:
            self.gone_obstacles.pop(topic, None)

    def note_landmark(self, topic: str, *, is_deleted: bool) -> None:
        """Record whether a landmark is deleted."""
        self._deleted_landmarks.pop(topic, None)
        if is_deleted:
            self._deleted_landmarks[topic] = None

    def enforce_limits(self) -> None:
        """Shrink each map of registers to its limit."""
        store = self._store
        while self.gone_obstacles and store.obstacles.has_excess():
            self.evicted_count += store.remove(store.obstacles, [next(iter(self.gone_obstacles))])
        while len(self._deleted_landmarks) > DELETED_LANDMARKS_MAX:
            store.remove(store.retained, [next(iter(self._deleted_landmarks))])
        for registers in self._maps:
            if registers.has_excess():
                self.evicted_count += store.drop_values(registers.pop_excess())

    def release(self, topic: str) -> None:
        """Stop accounting for a topic whose register has been removed."""
        self.quotas.release((topic,))
        self._deleted_landmarks.pop(topic, None)
        self.gone_obstacles.pop(topic, None)


def _is_dispensable(event: Obstacle) -> bool:
    """Return whether an event is a removal, and no report is known that would return without it."""
    return event.state == "gone" and not event.hides


def _eviction_order(register: Register[Payload] | None) -> tuple[int, int]:
    """Return a sort key: tombstones and removals first, active alerts last, and otherwise the oldest first."""
    if register is None:
        return 0, 0
    if isinstance(register.value, Obstacle) and _is_dispensable(register.value):
        return 0, register.version[1]
    is_on = isinstance(register.value, Alert) and register.value.state == "on"
    return bool(register.payload) + is_on, register.version[1]
