"""The members of `World` that only programs of earlier releases use."""

from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.handlers import Handlers
from flockmq_agent.world.kinds.sets import Sets


class EarlierMembers:
    """A mixin that gives `World` the methods and properties that only programs of earlier releases use."""

    handlers: Handlers
    _sets: Sets

    def task_set(self, task: str) -> OrSet:
        """Return the task set `task`, joined over all devices."""
        return self._sets.joined(task)

    def task_replica(self, task: str, device: str) -> OrSet | None:
        """Return the replica of a set that a device has published, if any."""
        return self._sets.replicas.replica(task, device)

    @property
    def displaced_sets(self) -> dict[str, OrSet]:
        """By set id: the state that a device's newer replica has overwritten, and that must be restored."""
        return self._sets.displaced

    @property
    def own_labels(self) -> dict[str, tuple[int, str]]:
        """By model: the timestamp and label of this device's newest result, if other devices may not see the label."""
        return self.handlers.withheld_labels
