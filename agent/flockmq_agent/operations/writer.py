"""`StateWriter`: the base class of the parts that carry out operations. There is one for each kind of shared state."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, cast

from flockmq_agent.core.parts.base import Part
from flockmq_agent.operations.acceptance import SeenWrites

if TYPE_CHECKING:
    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.kinds.base import SharedKind


CHECK_S: Final = 1.0
"""The interval of `StateWriter.check`."""

Completion: TypeAlias = asyncio.Future[None] | None
"""What applying an operation returns. Most operations are complete at once, and return None. One that takes further
turns, such as clearing a large table, returns a future, which is cancelled if the device stops first."""


class StateWriter(Part):
    """A part that publishes this device's replica of one kind of shared state. It has a method for each verb.

    That method publishes the effect with `LocalDevice.publish_effect`, and the world has it a turn later. Or it changes
    nothing, and raises `OperationRefused`, or `Refused` while the mesh is full. If a kind has a verb that undoes other
    writes, any of its operations may wait. Its methods then get an `Acceptance` as their last argument.
    """

    def __init__(self, context: PartContext, kind: SharedKind) -> None:
        self._local_device = context.local_device
        self._world, self._emit = context.world, context.parts.emit
        site, device = self._local_device.site, self._local_device.device
        self._prefix = f"flock/v1/{site}/{kind.classes[0]}/{device}/" if kind.classes else ""
        """With an id, the topic of one of this device's replicas."""
        context.parts.require(HasWriters).writers[kind.name] = self

    def apply(self, operation: Operation) -> Completion:
        """Call the method of an operation's verb."""
        return cast("Completion", getattr(self, operation.verb)(*operation.arguments))

    def seen_by(self, operation: Operation) -> SeenWrites:  # noqa: ARG002 - subclasses use it
        """Return the writes that an operation would replace if it did not have to wait."""
        return SeenWrites()

    def others_have_written(self, name: str) -> bool:  # noqa: ARG002 - subclasses use it
        """Return whether the world may have writes of other devices to this name."""
        return True

    def check(self) -> None:
        """Do what is due without an operation. This is called once a second."""


class HasWriters(Protocol):
    """The part that passes operations to the writers (`part.py`)."""

    writers: dict[str, StateWriter]
