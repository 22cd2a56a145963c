"""Keeps programs of earlier releases working with `World`: their own message objects, and the members they call."""

from abc import ABC, abstractmethod
from collections.abc import Container, Iterable
from typing import Protocol, cast

from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.kinds.sets import Sets
from flockmq_agent.world.state.remote_readings import RemoteReadings
from flockmq_agent.world.state.revocation import Revocation
from flockmq_agent.world.state.store import WorldStore, expiry_clock
from flockmq_broker.api.topics import Delivered


class IncomingMessage(Protocol):
    """A message that `World.apply` accepts: the node's `Delivered`, or a program's own object with these attributes."""

    @property
    def origin(self) -> str:
        """The device that published the message."""

    @property
    def clock(self) -> int:
        """The hybrid logical clock when the message was published."""

    @property
    def rank(self) -> int:
        """The rank from the message header, which a deletion needs because its empty payload carries no rank."""

    @property
    def topic(self) -> str:
        """The topic."""

    @property
    def payload(self) -> bytes:
        """The payload; empty for the deletion of a retained topic."""

    @property
    def rebuild(self) -> bool:
        """Whether the message is restored state rather than new. Such a message says nothing about age or liveness."""


Applied = IncomingMessage
"""The name of `IncomingMessage` in releases up to 0.11.0."""


def as_delivered(message: IncomingMessage) -> Delivered:
    """Convert a program's own message object, so that the reducer deals with one type.

    Messages of release 0.1.0 had neither an incarnation nor a time of publication, so their age counts from their
    arrival. Releases up to 0.11.0 called that time `made_ns`.
    """
    return Delivered(
        origin=message.origin,
        incarnation=getattr(message, "incarnation", 0),
        clock=message.clock,
        rank=message.rank,
        topic=message.topic,
        payload=message.payload,
        retained=False,  # the reducer goes by the topic's class
        rebuild=message.rebuild,
        published_ns=getattr(message, "published_ns", 0) or getattr(message, "made_ns", 0),
    )


class WorldCompat(ABC):
    """A mixin with the members of `World` that only programs of earlier releases use."""

    store: WorldStore
    revocation: Revocation
    remote_readings: RemoteReadings

    @abstractmethod
    def expire_until(self, now_ns: int) -> int:
        """Remove what has expired by a monotonic time, and return the number of obstacles."""

    def expire(self, at_clock: int) -> int:
        """Remove the obstacles that have expired at a hybrid clock value, and return how many were removed.

        This is for programs without a monotonic time. A device calls `expire_until`, which does not depend on wall
        clocks.
        """
        entries = [entry for _, entry in self.store.obstacles.items()]
        expired = [entry.weight[0] for entry in entries if expiry_clock(entry.register) <= at_clock]
        return self.expire_until(max(expired, default=0))

    @property
    def _sets(self) -> Sets:
        return cast("Sets", self.store.merges["task"])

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
        return self.store.handlers.withheld_labels

    @property
    def own_pose(self) -> OwnPose | None:
        """The newest pose of this device, if it is a robot."""
        return self.store.floor.own_pose

    @own_pose.setter
    def own_pose(self, pose: OwnPose | None) -> None:
        self.store.floor.set_own_pose(pose)

    @property
    def blind_cameras(self) -> dict[str, str]:
        """The state of each blind camera, as this device has last published it in its `Resources`."""
        heard = self.store.views["resources"].get(self.store.device)
        return dict(heard.message.blind) if heard else {}

    def crowd(self) -> str:
        """Call `ReadingView.dominant_prefix`."""
        return self.store.readings.dominant_prefix(self.store.device)

    def apply_remote_reading(self, topic: str, payload: bytes, now_ns: int) -> None:
        """Call `RemoteReadings.apply`."""
        self.remote_readings.apply(topic, payload, now_ns)

    def remove_readings(self, device: str, names: Iterable[str]) -> None:
        """Call `WorldStore.remove_readings`."""
        self.store.remove_readings(device, names)

    def forget_deleted(self, topic: str) -> None:
        """Call `WorldStore.remove_tombstone`."""
        self.store.remove_tombstone(topic)

    def hide_revoked(self, devices: frozenset[str], *, are_events_signed: bool = False) -> None:
        """Call `Revocation.set_revoked`."""
        self.revocation.set_revoked(devices, are_events_signed=are_events_signed)

    def remove_device(self, device: str) -> None:
        """Call `Revocation.hide_device`."""
        self.revocation.hide_device(device)

    def remove_influence(self, devices: Container[str]) -> None:
        """Call `Revocation.hide_influence`."""
        self.revocation.hide_influence(devices)
