"""Watches the heartbeats of a device's agents, so that the fleet notices when a user's program has crashed or hangs.

The device's own heartbeat (`fleet/telemetry/heartbeat.py`) cannot show that, since flockmq runs on without the program.

1. The agent publishes on `local/flockmq/agent/{name}/heartbeat`, and `part.py` calls `LocalAgents.heartbeat`. The agent
   is now `up`. This message stays on the device, so an agent may send it often at no cost to the radio.
2. Once a second, `check` marks the agents as `lost` that have been silent for their timeout, five seconds by default.
   An agent that ends on purpose says `goodbye` instead, and is forgotten.
3. Only these states travel. They are part of `Resources`, the report that the device publishes regularly on
   `flock/v1/{site}/resources/{device}`, and at once when a state changes. From there they reach every device's world.

An agent that is restarted within its timeout is never lost. The device therefore also counts how often the agent's
connection ends without a goodbye (`agent_ends.py`). Each such end is a problem until the agent runs steadily again
(`agent_problems.py`), but its state stays `up`.

A rollout asks whether its version has ended an agent, and whether the agents run, without which the version proves
nothing. Only agents that subscribe to something which the model produces or drives count for that (`driven_topics.py`,
`agent_subscriptions.py`).

The states are also stored, so an agent that does not return after a restart of its device is lost, too.

A robot stops while an agent on which it depends is not running (`world/state/own_programs.py`).
"""

# ruff: noqa: D102 - `StateWriter` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict, deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.limits import AGENTS_MAX
from flockmq_agent.contract.typed_names import id_for, unless_id
from flockmq_agent.core.interfaces.agent_watch import AgentsVerdict
from flockmq_agent.core.parts.events import (
    LinkChangedEvent,
    ProgramHeartbeatEvent,
    ResourcesChangedEvent,
)
from flockmq_agent.core.parts.protocols import WatchesAgents
from flockmq_agent.core.reports.activity import LastHeartbeat
from flockmq_agent.operations.agent_ends import STEADY_S, AgentEnds
from flockmq_agent.operations.agent_problems import NOT_RUNNING, CrashReport, agent_problem
from flockmq_agent.operations.agent_subscriptions import AgentSubscriptions
from flockmq_agent.operations.driven_topics import driven_topics
from flockmq_agent.operations.part import OperationsPart
from flockmq_agent.operations.refusals import HarmlessRefusal
from flockmq_agent.operations.writer import CHECK_S, StateWriter
from flockmq_agent.world.kinds.agents import KIND
from flockmq_agent.world.kinds.registry import read_operation
from flockmq_broker.api.topics import WILL_SENDER

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.contract.operations import Operation
    from flockmq_agent.core.interfaces.agent_watch import AgentWatch
    from flockmq_agent.core.parts.base import Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding

_STORED_PREFIX: Final = "agent "
"""An agent is stored in the node's database under this prefix and its id."""
_STORED_PROGRAMS: Final = "own programs"
"""The name of the stored value that says on which programs a robot depends."""
DEPARTED_MAX: Final = 256
"""How many goodbyes a device remembers, so that it accepts their repetition by an MQTT will. An estimate."""
GRACE_S_MAX: Final = 30.0
"""The most by which delays extend a timeout, so that an overloaded device still notices a dead agent. It exceeds the
waits for catching up, for a full mesh and for clearing all tables together."""
CONSEQUENCES_S: Final = 60.0
"""The time after an agent's last heartbeat within which its missing readings show as problems. An estimate."""
RETURN_S: Final = 20.0
"""How long a rollout waits for a lost agent to return, before it blames the version. `flockmq swarm run` restarts an
agent after 8 s, and a small board may take as long again to start it."""


class _Agent(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is stored of an agent."""

    timeout_s: float
    state: Literal["up", "lost"]
    name: str = ""
    """The name as the user typed it, such as `Rover_1`; empty if that is a valid id already."""


class LocalAgents(StateWriter, WatchesAgents):
    """The failure detector for the agents that have sent heartbeats to this device, and no goodbye.

    It is the writer for operations of the kind `agent`, whose verbs are the methods `heartbeat`, `goodbye`,
    `restarting` and `crashed`.
    """

    def __init__(self, context: PartContext) -> None:
        super().__init__(context, KIND)
        self._store = context.node.operation_values
        self._must_announce = False
        """Whether other devices may lack the states of the agents."""
        self._agents: dict[str, _Agent] = {}
        """The agents by id: the form of a name that is valid in the fleet's topics, and that all releases can read."""
        self._last_seen_s: dict[str, float] = {}
        """The monotonic time of each agent's last heartbeat. One that was restored from disk has none at first."""
        self._first_check_s = math.inf
        """When `check` first ran. The timeouts of restored agents count from then."""
        self._operations = context.parts.require(OperationsPart)
        self._checked_s = time.monotonic()
        self._delayed_until_s = 0.0
        """The latest time at which an agent may have been waiting for this device."""
        self._departed: deque[str] = deque(maxlen=DEPARTED_MAX)
        self._ends: defaultdict[str, AgentEnds] = defaultdict(AgentEnds)
        self._returned: set[str] = set()
        """The agents that have sent a heartbeat since the device's start, and since their last `restarting`."""
        self._up_since_s: dict[str, float] = {}
        """When each of those agents sent its first heartbeat, or the first after it was lost."""
        self._programs: dict[str, str] = {}
        """For each agent that uses `flockmq.connect`, the name of its link."""
        self._subscriptions = AgentSubscriptions()
        self._crash: CrashReport | None = None
        self._config = context.config
        context.node.operations.on_agent_end = self._on_client_end
        context.node.operations.on_agent_subscriptions = self._on_client_subscriptions
        for agent_id, value in self._store.restored(_STORED_PREFIX).items():
            with suppress(msgspec.DecodeError):
                self._agents[agent_id] = msgspec.json.decode(value, type=_Agent)
        self._own_programs = context.world.own_programs
        if context.config.is_robot:
            self._own_programs.restore(
                self._store.restored(_STORED_PROGRAMS).get("", b""),
                {agent_id: agent.name or agent_id for agent_id, agent in self._agents.items()},
                partial(self._store.set, _STORED_PROGRAMS),
            )

    def apply(self, operation: Operation) -> None:
        """Call the method of an operation's verb. A will tells of a crash, so it releases no robot from its agent."""
        agent_id = id_for(operation.arguments[0])
        is_crash = operation.verb == "goodbye" and operation.sender == WILL_SENDER
        if is_crash and self._own_programs.is_required(agent_id):
            self._note_failure(agent_id)
            return
        super().apply(operation)
        if operation.verb == "heartbeat":
            self._own_programs.note_heartbeat(agent_id, operation.sender, time.monotonic_ns())
        elif operation.verb == "restarting":
            self._own_programs.note_restart(time.monotonic_ns())

    def heartbeat(self, name: str, timeout_s: float) -> None:
        """Note that an agent is alive. Its first heartbeat registers it, and each one sets its timeout anew."""
        agent_id = id_for(name)
        if agent_id not in self._agents and len(self._agents) >= AGENTS_MAX:
            self._make_room_for(name)
        self._last_seen_s[agent_id] = now_s = time.monotonic()
        self._ends[agent_id].note_heartbeat(now_s)
        if agent_id not in self._returned or self._agents[agent_id].state == "lost":
            self._up_since_s[agent_id] = now_s
        self._returned.add(agent_id)
        self._update(agent_id, _Agent(timeout_s, "up", unless_id(name)))

    def check(self) -> None:
        """Mark the agents as lost that have been silent for too long, unless the device has caused their silence.

        An agent with a single loop sends no heartbeat while it waits for an acknowledgement. If a slow disk makes it
        wait for eight seconds, it exceeds a timeout of five although it is healthy. The device cannot tell which agent
        is waiting, so all timeouts begin anew after it has delayed an operation, or has stood still itself.
        """
        now_s = time.monotonic()
        if self._operations.delays_agents() or now_s - self._checked_s > 2 * CHECK_S:
            self._delayed_until_s = now_s + CHECK_S
        self._checked_s = now_s
        self._first_check_s = min(self._first_check_s, now_s)
        for agent_id, agent in self._agents.items():
            last_seen_s = self._last_seen_s.get(agent_id, self._first_check_s)
            grace_until_s = min(self._delayed_until_s, last_seen_s + GRACE_S_MAX)
            if now_s - max(last_seen_s, grace_until_s) > agent.timeout_s:
                self._update(agent_id, _Agent(agent.timeout_s, "lost", agent.name))
                self._note_failure(agent_id)
        self._announce()

    def goodbye(self, name: str) -> None:
        """Forget an agent, so that its silence is no problem.

        Raises:
            HarmlessRefusal: The agent belongs to another device, which would go on watching it.
        """
        agent_id = id_for(name)
        self._last_seen_s.pop(agent_id, None)
        self.restarting(name)
        self._own_programs.forget(agent_id)
        if self._agents.pop(agent_id, None):
            self._store.set(_STORED_PREFIX + agent_id, None)
            self._departed.append(agent_id)
            self._announce_soon()
        elif agent_id not in self._departed:
            for device, agent in self._world.snapshot().agents(time.monotonic_ns()):
                if agent == name and device != self._local_device.device:
                    raise HarmlessRefusal(
                        f"the agent {name} is known at {device}, not at this device",
                        "publish the goodbye at the device that has received its heartbeats",
                    )

    def restarting(self, name: str) -> None:
        """Note that an agent was stopped on purpose, so that its ends so far are no crashes. It can still be lost."""
        agent_id = id_for(name)
        self._note_failure(agent_id)
        self._ends.pop(agent_id, None)
        self._returned.discard(agent_id)
        self._up_since_s.pop(agent_id, None)
        self._programs.pop(agent_id, None)
        self._subscriptions.forget(agent_id)
        if self._crash and self._concerns(self._crash, agent_id):
            self._crash = None

    def crashed(self, name: str, reason: str) -> None:
        """Note a crash that the agent's supervisor reports. The agent need not have sent a heartbeat."""
        now_s, last = time.monotonic(), self._crash
        earlier = last.in_a_row if last and last.is_recent(now_s) else 0
        self._crash = CrashReport(id_for(name), reason, now_s, earlier + 1)

    def watch_living(self, model: str) -> AgentWatch:
        now_s = time.monotonic()
        living = [
            agent_id
            for agent_id, agent in self._agents.items()
            if agent.state == "up"
            and (
                not self._ends[agent_id].is_crashing(now_s) or self._ends[agent_id].is_steady(now_s)
            )
        ]
        return partial(self._judge, living, driven_topics(self._config, model), now_s)

    def _judge(
        self, living: Sequence[str], driven: set[str], from_s: float, until_s: float
    ) -> AgentsVerdict:
        """Return what has become of the agents in a health window, which has lasted from `from_s` until `until_s`.

        The version is blamed only for the agents in `living`, and not for one that has yet to return from an intended
        restart or from the device's start.
        """
        now_s, is_open, doubt, has_reader = time.monotonic(), False, "", False
        for agent_id in sorted(self._returned):
            agent, ends = self._agents[agent_id], self._ends[agent_id]
            name, is_lost = agent.name or agent_id, agent.state == "lost"
            seen_s = self._last_seen_s[agent_id]
            silence_s = (seen_s, seen_s + agent.timeout_s) if is_lost else None
            if not self._subscriptions.may_read(agent_id, driven, silence_s):
                continue
            has_reader = True
            if agent_id not in living:
                is_new = now_s - self._up_since_s[agent_id] < STEADY_S
                if is_lost or is_new or not ends.is_steady(now_s):
                    doubt = f"the agent {name} does not run steadily"
                continue
            if ends.has_crashed_throughout(from_s, until_s):
                return AgentsVerdict(
                    f"the agent {name} keeps crashing since the model version changed"
                )
            if is_lost and now_s - seen_s > agent.timeout_s + RETURN_S:
                return AgentsVerdict(
                    f"the agent {name} was up when the model version changed, and is now lost"
                )
            is_open = is_open or is_lost or not ends.is_steady(now_s)
        return AgentsVerdict(is_open=is_open, doubt=doubt if has_reader else self._absence(now_s))

    def _absence(self, now_s: float) -> str:
        """Name an expected agent that has sent no heartbeat, so that nobody knows what it reads; else return ""."""
        if absent := self._agents.keys() - self._returned:
            return f"the agent {self._agents[min(absent)].name or min(absent)} is not running"
        is_absent = self._is_down_after_crash(now_s) or self._lacks_swarm_agent()
        return NOT_RUNNING.what if is_absent else ""

    def resources(self, resources: Resources) -> Resources:
        """Add the agents' states to the report that the device is about to publish."""
        self._must_announce = False
        states = {agent_id: agent.state for agent_id, agent in self._agents.items()}
        names = {agent_id: agent.name for agent_id, agent in self._agents.items() if agent.name}
        return msgspec.structs.replace(resources, agents=states, agent_names=names)

    def listens(self) -> Listeners:
        return {LinkChangedEvent: self._on_link, ProgramHeartbeatEvent: self._on_program}

    def last_heartbeats(self) -> dict[str, LastHeartbeat]:
        """Return the last heartbeat of each agent that has sent one since the start, by its name."""
        return {
            agent.name or agent_id: LastHeartbeat(
                last_seen_s, agent.timeout_s, agent.state == "lost"
            )
            for agent_id, agent in self._agents.items()
            if (last_seen_s := self._last_seen_s.get(agent_id)) is not None
        }

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each agent that has exited, keeps crashing or is lost, and for one that never came."""
        now_s = time.monotonic()
        crash = self._crash
        if crash and not (crash.is_recent(now_s) or self._is_down_after_crash(now_s)):
            crash = None
        findings = list(self._problems_of_known_agents(crash, now_s))
        yield from findings
        if crash and not findings and self._is_down_after_crash(now_s):
            yield crash.problem()
        elif self._lacks_swarm_agent():
            yield NOT_RUNNING

    def _is_down_after_crash(self, now_s: float) -> bool:
        """Return whether a supervisor has reported a crash, and there has been no sign of the agent since."""
        crash, seen_s = self._crash, max(self._last_seen_s.values(), default=-math.inf)
        if crash is None or seen_s >= crash.at_s:
            return False
        return crash.is_recent(now_s) or bool(self._agents) or not self._has_publishing_client()

    def _lacks_swarm_agent(self) -> bool:
        return bool(self._config.swarm) and not self._agents and not self._has_publishing_client()

    def _problems_of_known_agents(
        self, crash: CrashReport | None, now_s: float
    ) -> Iterator[ProblemFinding]:
        for agent_id, agent in self._agents.items():
            ends, is_lost = self._ends[agent_id], agent.state == "lost"
            name = agent.name or agent_id
            finding = agent_problem(name, ends, agent.timeout_s if is_lost else None, now_s)
            if finding is None:
                continue
            if crash and self._concerns(crash, agent_id) and crash.at_s >= ends.last_s:
                finding = crash.explain(finding)
            yield finding._replace(about=agent_id, explains_s=self._span_of_consequences(agent_id))

    def _concerns(self, crash: CrashReport, agent_id: str) -> bool:
        """Return whether a report may be about an agent. A supervisor may know only the name of its program."""
        return crash.agent_id == agent_id or crash.agent_id not in self._agents

    def _has_publishing_client(self) -> bool:
        """Return whether an agent may be running that sends no heartbeats."""
        clients = self._local_device.node.clients.list_clients()
        return any(client.is_connected and client.publishes[1] for client in clients)

    def _span_of_consequences(self, agent_id: str) -> tuple[float, float]:
        """Return the span of time in which a new lack of readings is put down to this agent.

        A crashed agent also stops publishing readings, and the status should name the cause rather than each symptom.
        While another agent is alive, the span is short, since the lost one may be only a name that is no longer used.
        """
        last_seen_s = self._last_seen_s.get(agent_id, -math.inf)
        is_any_alive = any(agent.state == "up" for agent in self._agents.values())
        # Between two crashes, the readings may not come back at all.
        begin_s = min(last_seen_s, self._ends[agent_id].first_s(time.monotonic()))
        return begin_s, last_seen_s + CONSEQUENCES_S if is_any_alive else math.inf

    def _make_room_for(self, name: str) -> None:
        """Forget the lost, unneeded agent that has been silent the longest. Raises OperationRefused without one."""
        lost_ids = [
            agent_id
            for agent_id, agent in self._agents.items()
            if agent.state == "lost" and not self._own_programs.is_required(agent_id)
        ]
        if not lost_ids:
            raise OperationRefused(
                f"this device already has {AGENTS_MAX} agents, so {name} is not watched",
                "keep an agent's name across restarts, and publish a goodbye for agents that have exited",
            )
        self.goodbye(min(lost_ids, key=lambda agent_id: self._last_seen_s.get(agent_id, 0.0)))

    def _update(self, agent_id: str, agent: _Agent) -> None:
        """Store and announce what has changed about an agent. The usual heartbeat changes nothing."""
        previous, self._agents[agent_id] = self._agents.get(agent_id), agent
        if agent != previous:
            self._store.set(_STORED_PREFIX + agent_id, msgspec.json.encode(agent))
        if previous is None or agent.state != previous.state:
            self._announce_soon()

    def _note_failure(self, agent_id: str) -> None:
        if agent := self._agents.get(agent_id):
            self._own_programs.note_failure(agent_id, agent.name or agent_id)

    def _note_end(self, agent_id: str) -> None:
        """Count the end of an agent's connection, unless the agent may have given up waiting for this device."""
        self._note_failure(agent_id)
        now_s = time.monotonic()
        was_delayed = now_s < self._delayed_until_s or self._operations.delays_agents()
        if agent_id in self._returned and not was_delayed:
            self._ends[agent_id].note_end(now_s)

    def _on_client_end(self, heartbeat_topic: str) -> None:
        with suppress(OperationRefused):
            self._note_end(agent_id := _agent_of(heartbeat_topic))
            self._subscriptions.note_end(agent_id, time.monotonic())

    def _on_client_subscriptions(self, heartbeat_topic: str, filters: list[str]) -> None:
        if not heartbeat_topic:
            self._subscriptions.note_other_end(filters, time.monotonic())
            return
        with suppress(OperationRefused):
            if (agent_id := _agent_of(heartbeat_topic)) in self._returned:
                self._subscriptions.note(agent_id, filters)

    def _on_program(self, heartbeat: ProgramHeartbeatEvent) -> None:
        if (agent_id := id_for(heartbeat.agent)) in self._returned:
            self._programs[agent_id] = heartbeat.program
            if heartbeat.filters is not None:
                self._subscriptions.note(agent_id, heartbeat.filters)

    def _on_link(self, link: LinkChangedEvent) -> None:
        """Have the next `check` repeat the states, which a new neighbour may have missed. Note a program's end."""
        if link.up and self._agents:
            self._must_announce = True
        for agent_id, program in list(self._programs.items()):
            if program == link.peer and not link.up:
                del self._programs[agent_id]
                self._note_end(agent_id)

    def _announce_soon(self) -> None:
        """Announce the states in the next pass of the event loop, so that several changes share one message."""
        if not self._must_announce:
            self._must_announce = True
            asyncio.get_running_loop().call_soon(self._announce)

    def _announce(self) -> None:
        """Ask `TelemetryPart` to publish `Resources` now, unless it has done so since the change."""
        if self._must_announce and not self._local_device.node.has_stopped:
            self._emit(ResourcesChangedEvent())


def _agent_of(heartbeat_topic: str) -> str:
    """Return the id of the agent that a topic names. Raises OperationRefused, since the broker checks no names."""
    return id_for(read_operation(heartbeat_topic, b"").arguments[0])
