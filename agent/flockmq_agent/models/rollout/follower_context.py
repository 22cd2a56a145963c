"""The device services that `ModelFollower` needs, as plain functions, so that it can run without a mesh."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.core.interfaces.agent_watch import AgentWatch, watch_no_agents
from flockmq_agent.models.rollout.input_fit import (
    ModelInputs,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from flockmq_agent.contract.messages import ModelStatus
    from flockmq_agent.engine.results import ModelInfo


class FleetStatus(NamedTuple):
    """The state of the other devices."""

    alive: Collection[str]
    statuses: Mapping[str, ModelStatus]
    """The last status of this model from each device."""


class FollowerContext(NamedTuple):
    """The device services that a follower needs."""

    device: str
    publish_status: Callable[[ModelStatus], bool]
    """Publishes a new status. Returns True if the publish was refused, for example by a full mesh."""
    clock_ms: Callable[[], int]
    """Returns the wall time in milliseconds."""
    fleet: Callable[[], FleetStatus]
    describe_mismatch: Callable[[ModelInfo], str]
    """Returns why the device's features do not fit a model; empty if they do."""
    restore: Callable[[bytes, bytes], None]
    """Given a winning and a losing manifest, republishes the winner while the model's topic retains the loser."""
    protect: Callable[..., Awaitable[None]]
    """Protects the files with these digests from eviction, because the running version needs them."""
    seconds_to_tick: Callable[[float], float]
    """See `NodeCore.seconds_to_tick`."""
    describe_silenced: Callable[[ModelInfo, ModelInfo | None], str] = lambda *_: ""
    """Given the new and the running model, describes a rule, command or input that the change would break, if any."""
    inputs: ModelInputs = ModelInputs()
    watch_agents: Callable[[], AgentWatch] = watch_no_agents
    """Begins to watch the device's agents that are up now."""
