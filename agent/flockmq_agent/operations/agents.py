"""The failure detector for the agents of this device.

Their heartbeats stay on the device, and only their states travel, in `Resources`. Names and states are stored, so an
agent that does not return after a restart of its device is lost, too.

An agent with a single loop sends no heartbeat while it waits for its device. The device cannot tell which agent has
sent an operation, so the timeouts of all agents begin anew after it has delayed one, or has stood still itself.
"""

# ruff: noqa: D102 - `StateWriter` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import AGENTS_MAX
from flockmq_agent.contract.typed_names import id_for, unless_id
from flockmq_agent.core.parts.events import LinkChangedEvent, ResourcesChangedEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.reports.activity import LastHeartbeat
from flockmq_agent.operations.part import (
    CHECK_S,
    HarmlessRefusal,
    OperationsPart,
    StateWriter,
)
from flockmq_agent.world.kinds.agents import KIND

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext

_STORED: Final = "agent "
"""The prefix of the names of stored values."""
DEPARTED_MAX: Final = 256
"""The latest goodbyes that a device recognises if they are repeated, as by a will. An estimate."""
EXCUSED_S: Final = 30.0
"""The most by which delays extend a timeout, so that an overloaded device still notices a dead agent. It exceeds the
waits for catching up, for a full mesh and for clearing all tables together."""
CONSEQUENCES_S: Final = 60.0
"""The time after an agent's last heartbeat within which its missing readings show as problems. An estimate."""


class _Agent(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is stored of an agent."""

    timeout_s: float
    state: Literal["up", "lost"]
    name: str = ""
    """Its name, if that is no id."""


class LocalAgents(StateWriter):
    """The agents that have sent heartbeats to one device, and no goodbye."""

    def __init__(self, context: PartContext) -> None:
        super().__init__(context, KIND)
        self._stored = context.node.operation_values
        self._must_announce = False
        """Whether other devices may lack the states of the agents."""
        self._agents: dict[str, _Agent] = {}
        """By id, which is all that releases up to 0.9.0 can read."""
        self._heard_s: dict[str, float] = {}
        """When each agent was last heard, if that was since the start."""
        self._first_check_s = math.inf
        """When the timeouts of the other agents have begun."""
        self._operations = context.parts.require(OperationsPart)
        self._checked_s = time.monotonic()
        self._delayed_until_s = 0.0
        """The latest time at which an agent may have been waiting for this device."""
        self._departed: deque[str] = deque(maxlen=DEPARTED_MAX)
        for name, value in self._stored.restored(_STORED).items():
            with suppress(msgspec.DecodeError):
                self._agents[name] = msgspec.json.decode(value, type=_Agent)

    def listens(self) -> Listeners:
        return {LinkChangedEvent: self._on_link}

    def resources(self, resources: Resources) -> Resources:
        self._must_announce = False
        states = {key: agent.state for key, agent in self._agents.items()}
        names = {key: agent.name for key, agent in self._agents.items() if agent.name}
        return msgspec.structs.replace(resources, agents=states, agent_names=names)

    def heartbeat(self, name: str, timeout_s: float) -> None:
        """Note that an agent is alive. On a full device, it takes the place of the agent that was lost first."""
        key = id_for(name)
        if key not in self._agents and len(self._agents) >= AGENTS_MAX:
            lost = [agent_id for agent_id, agent in self._agents.items() if agent.state == "lost"]
            if not lost:
                raise OperationRefused(
                    f"this device already has {AGENTS_MAX} agents, so {name} is not watched",
                    "keep an agent's name across restarts, and publish a goodbye for agents that have ended",
                )
            self.goodbye(min(lost, key=lambda agent_id: self._heard_s.get(agent_id, 0.0)))
        self._heard_s[key] = time.monotonic()
        self._set(key, _Agent(timeout_s, "up", unless_id(name)))

    def goodbye(self, name: str) -> None:
        """Forget an agent. Raises HarmlessRefusal if only other devices have known it."""
        self._heard_s.pop(key := id_for(name), None)
        if self._agents.pop(key, None):
            self._stored.set(_STORED + key, None)
            self._departed.append(key)
            self._announce_soon()
        elif key not in self._departed:
            for device, agent in self._world.snapshot().agents(time.monotonic_ns()):
                if agent == name and device != self._local_device.device:
                    raise HarmlessRefusal(
                        f"the agent {name} is known at {device}, not at this device",
                        "publish the goodbye at the device that has received its heartbeats",
                    )

    def last_heartbeats(self) -> dict[str, LastHeartbeat]:
        """Return the last heartbeat of each agent that has been heard since the start, by its name."""
        return {
            agent.name or key: LastHeartbeat(heard_s, agent.timeout_s, agent.state == "lost")
            for key, agent in self._agents.items()
            if (heard_s := self._heard_s.get(key)) is not None
        }

    def check(self) -> None:
        """Mark the agents as lost that have been silent for too long."""
        now_s = time.monotonic()
        if self._operations.delays_agents() or now_s - self._checked_s > 2 * CHECK_S:
            self._delayed_until_s = now_s + CHECK_S
        self._checked_s = now_s
        self._first_check_s = min(self._first_check_s, now_s)
        for key, agent in self._agents.items():
            heard_s = self._heard_s.get(key, self._first_check_s)
            excused_until_s = min(self._delayed_until_s, heard_s + EXCUSED_S)
            if now_s - max(heard_s, excused_until_s) > agent.timeout_s:
                self._set(key, _Agent(agent.timeout_s, "lost", agent.name))
        self._announce()

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each lost agent."""
        for key, agent in self._agents.items():
            if agent.state == "lost":
                name = agent.name or key
                yield ProblemFinding(
                    "agent", f"the agent {name} is lost",
                    f"it has sent no heartbeat for more than {agent.timeout_s:g} s, and no goodbye",
                    "start it, on a board with `sudo systemctl restart flockmq-agent`; if it will not return, publish "
                    f"an empty message on local/flockmq/agent/{name}/goodbye at its device",
                    about=key, explains_s=self._span_of_consequences(key),
                )  # fmt: skip

    def _span_of_consequences(self, key: str) -> tuple[float, float]:
        """Return when a lost agent explains a new lack of readings.

        Beside a living agent, the span is short, since the lost one may be only a name that is no longer used.
        """
        heard_s = self._heard_s.get(key, -math.inf)
        is_any_alive = any(agent.state == "up" for agent in self._agents.values())
        return heard_s, heard_s + CONSEQUENCES_S if is_any_alive else math.inf

    def _set(self, key: str, agent: _Agent) -> None:
        before, self._agents[key] = self._agents.get(key), agent
        if agent != before:
            self._stored.set(_STORED + key, msgspec.json.encode(agent))
        if before is None or agent.state != before.state:
            self._announce_soon()

    def _on_link(self, link: LinkChangedEvent) -> None:
        if link.up and self._agents:
            self._must_announce = True

    def _announce_soon(self) -> None:
        if not self._must_announce:
            self._must_announce = True
            asyncio.get_running_loop().call_soon(self._announce)

    def _announce(self) -> None:
        if self._must_announce and not self._local_device.node.has_stopped:
            self._emit(ResourcesChangedEvent())
