"""Protocols by which a part finds and calls another part without importing its class.

That class is in a higher layer, or the device may lack it, or the simulator replaces it. It derives from the protocol,
so that mypy checks it and `PartSupervisor.find` finds it.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq_agent.core.interfaces.agent_watch import AgentWatch
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.interfaces.commissioning import ApplyOverride
    from flockmq_agent.world.evidence.floor_basis import FloorBasis
    from flockmq_agent.world.floor.ground import Need
    from flockmq_agent.world.values.paths import ValuePath


class RunsModel(Protocol):
    """The part that runs the device's own model."""

    elsewhere: Sequence[str] = ()
    """Topics of readings at other sites that the model uses."""

    @abstractmethod
    def require_outputs(self, describe_mismatch: Callable[[Sequence[TensorInfo]], str], /) -> None:
        """Let a version of the model fail its trial if `describe_mismatch` objects to its outputs."""

    @abstractmethod
    def check_meanwhile(self, check: Callable[[FloorBasis], None], /) -> None:
        """Call back with the floor behind the model's inputs while a worker of this device computes the result."""


@runtime_checkable
class CountsResults(Protocol):
    """The part that runs models, or a camera with a detector."""

    @abstractmethod
    def count_results(self) -> int:
        """Return the number of results so far, including answers to other devices."""


class WatchesAgents(Protocol):
    """The part that follows the heartbeats of the device's agents."""

    @abstractmethod
    def watch_living(self, model: str) -> AgentWatch:
        """Begin to watch the agents that a new version of this model can end."""


class HasInputPaths(Protocol):
    """The part that fills the inputs of models from the world."""

    @abstractmethod
    def input_paths(self) -> Iterator[tuple[str, ValuePath]]:
        """Yield each path that an input reads, with the input's description for messages."""


class ReadsClientTopics(Protocol):
    """The part that passes the messages of clients to sensors."""

    @abstractmethod
    def read(self, topic: str) -> bool:
        """Return whether a sensor reads what clients publish on a topic."""


class AnswersFloorQueries(Protocol):
    """The part that tells clients what is on the floor."""

    @abstractmethod
    def queries(self) -> Iterator[Need]:
        """Yield the ground that clients subscribe to."""


class CatchesUp(Protocol):
    """The part that knows whether the device has caught up with a neighbour."""

    @abstractmethod
    def has_fleet(self) -> bool:
        """Return whether other devices are known to exist. That mDNS is enabled does not show that they do."""

    @abstractmethod
    def is_worth_waiting(self) -> bool:
        """Return whether the device is catching up, and has been for less than CATCH_UP_S."""

    @abstractmethod
    def awaits_first_state(self) -> bool:
        """Return whether this is a new board that has never caught up, so that a value may only seem unwritten."""


class OverridesConfig(Protocol):
    """The part that applies the fleet's settings."""

    @abstractmethod
    def follow(self, name: str, apply: ApplyOverride, /) -> None:
        """Let a setting override keys of device.toml. Call this before `start`."""
