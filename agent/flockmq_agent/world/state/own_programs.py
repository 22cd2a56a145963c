"""Knows which of a robot's own programs feed its decisions. This module does no I/O and reads no clock.

A program that reports obstacles, or writes shared state, may be silent because nothing has happened. So it is judged by
its heartbeats, from its first write until its goodbye:

- A write belongs to the agents whose heartbeats have the same *sender*: an MQTT client, or a Python program.
- If an obstacle's sender has sent no heartbeat, any living agent may be behind it, through a second connection or
  `mosquitto_pub`. Each is then *suspected*, until it sends a heartbeat after all such obstacles have ended, or their
  senders turn out to have heartbeats of their own.
- An obstacle that expires stays in this device's world until its agents' next heartbeats. Otherwise the robot would
  speed up while a hanging agent's timeout is still running.
- An obstacle of a failed client without heartbeats is *pinned*, and stays as long as that lasts
  (`operations/abandoned_obstacles.py`).

Scans and readings have deadlines of their own (`evidence/own_sources.py`). Here only their names are kept, so that they
are still required after the device's restart.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.limits import AGENT_TIMEOUT_S, AGENTS_MAX, REPORTED_OBSTACLES_MAX
from flockmq_agent.contract.typed_names import id_for

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

OBSTACLES: Final = "obstacle"
"""The subject of all obstacle reports. Other subjects are a kind and a name, such as `set/tasks`."""
_SUSPECTED: Final = "obstacle?"
_ANY_STATE: Final = "*"
"""Replaces the subjects beyond SUBJECTS_MAX."""
SUBJECTS_MAX: Final = 32
"""How many subjects are kept for one agent. An estimate: an agent writes a few counters, sets and tables."""
SOURCES_MAX: Final = 64
"""How many names of scans and readings are kept: more than a device has sensors. Others count until a restart."""
_SUSPICION_NS: Final = round(AGENT_TIMEOUT_S * 1e9)
"""An agent whose first heartbeat comes this soon after an unattributed obstacle is suspected, too."""
RESTARTING: Final = "its agent is restarting"
"""Why a robot stops for whatever its model lacks during an announced restart. That is no reason for a warning."""
_RESTART_NS: Final = round(AGENT_TIMEOUT_S * 1e9)
"""How long an announced restart may take: until the agent would be lost."""
_FIRST_STEP_NS: Final = 1_000_000_000
"""How long after its first heartbeat a restarted agent may take to report its sensors."""


class _Stored(msgspec.Struct):
    writes: dict[str, set[str]] = {}
    """By agent id: its subjects."""
    sources: dict[str, set[str]] = {}
    """By the id of a name: what a source of that name supplies, such as scans or the values of a path."""


class OwnPrograms:
    """The programs of one device. It records nothing until `restore` is called, which happens only on a robot.

    Args:
        expire: Removes one of this device's obstacles, given its id, unless it has been reported again.
    """

    def __init__(self, expire: Callable[[str], None]) -> None:
        self._expire = expire
        self._store: Callable[[bytes], None] | None = None
        self._stored = _Stored()
        self._read = {OBSTACLES}
        """The subjects that the robot's decisions may read."""
        self._holds_obstacles = False
        self._heartbeats: dict[str, tuple[str, int]] = {}
        """By agent: the sender and the time of its last heartbeat."""
        self._failures: dict[str, str] = {}
        """By agent that is not running: its name."""
        self._unattributed: dict[str, set[str]] = {}
        """By sender without heartbeats: its subjects."""
        self._unexplained: dict[str, tuple[str | None, int]] = {}
        """By unattributed obstacle: its sender, if that is known, and when it ends."""
        self._unexplained_until_ns = 0
        """When the last of the unattributed obstacles ends that are no longer listed there."""
        self._suspects_until_ns = self._restarts_until_ns = 0
        self._reporters: dict[str, Collection[str]] = {}
        """By obstacle: the agents of its last report; empty if it is unattributed."""
        self._expired_ns: dict[str, int] = {}
        """By obstacle that is held: the time of its reporters' newest heartbeat when it expired."""
        self._pinned: set[str] = set()

    def restore(
        self, stored: bytes, agents: dict[str, str], store: Callable[[bytes], None]
    ) -> None:
        """Begin with what `store` was last given. `agents` has the name of each agent that the device still knows."""
        with suppress(msgspec.DecodeError):  # a new device has stored nothing
            self._stored = msgspec.json.decode(stored, type=_Stored)
        writes = self._stored.writes
        self._stored.writes = {agent: writes[agent] for agent in writes.keys() & agents}
        self._store, self._failures = store, dict(agents)

    # What the device's operations report.

    def note_write(self, sender: str, subject: str) -> None:
        """Note that a sender has written a counter, a set or a table."""
        if self._store is not None:
            self._attribute(sender, subject)

    def note_obstacle(self, sender: str, obstacle: str, now_ns: int, ends_ns: int) -> None:
        """Note that a sender has reported the obstacle with this id, and when that report ends."""
        if self._store is None:
            return
        if obstacle in self._unexplained and self._unexplained[obstacle][0] != sender:
            self.note_removal(obstacle, now_ns)
        agents = self._attribute(sender, OBSTACLES)
        self._reporters.pop(obstacle, None)
        self._reporters[obstacle] = agents
        if len(self._reporters) > REPORTED_OBSTACLES_MAX:
            self._release(next(iter(self._reporters)))
        if not agents:
            self._add_unexplained(obstacle, sender, ends_ns)
            self._suspects_until_ns = now_ns + _SUSPICION_NS
            for agent in self._heartbeats.keys() - self._failures.keys():
                self._add(agent, [_SUSPECTED])

    def note_earlier_obstacle(self, obstacle: str, ends_ns: int) -> None:
        """Note an obstacle from before the device's start. It may be the reason for a stored suspicion."""
        if self._suspects() and obstacle not in self._reporters:
            self._add_unexplained(obstacle, None, ends_ns)

    def note_removal(self, obstacle: str, now_ns: int) -> None:
        """Note that an obstacle's last report no longer counts."""
        if unexplained := self._unexplained.pop(obstacle, None):
            ended_ns = min(unexplained[1], now_ns)
            self._unexplained_until_ns = max(self._unexplained_until_ns, ended_ns)

    def note_heartbeat(self, agent: str, sender: str, now_ns: int) -> None:
        """Note that an agent is alive."""
        self._restarts_until_ns = min(self._restarts_until_ns, now_ns + _FIRST_STEP_NS)
        if self._store is None:
            return
        self._heartbeats[agent] = sender, now_ns
        self._failures.pop(agent, None)
        if subjects := self._unattributed.pop(sender, None):
            self._add(agent, subjects)
            self._unexplained = {
                key: each for key, each in self._unexplained.items() if each[0] != sender
            }
        if self._unexplained or self._suspects():
            self._review_suspicion(agent, now_ns)
        self._release_confirmed()

    def note_failure(self, agent: str, name: str) -> None:
        """Note that an agent with this id and name is lost, or has exited without a goodbye."""
        if self._store is not None:
            self._failures[agent] = name

    def note_restart(self, now_ns: int) -> None:
        """Note that an agent is being restarted on purpose, for example because its file was saved."""
        self._restarts_until_ns = now_ns + _RESTART_NS

    def is_restarting(self, now_ns: int) -> bool:
        """Return whether such a restart explains why a source is missing."""
        return now_ns < self._restarts_until_ns

    def forget(self, agent: str) -> None:
        """Stop requiring an agent, and the scans and readings of its name that have not come since the start."""
        self._heartbeats.pop(agent, None)
        self._failures.pop(agent, None)
        if any([self._stored.writes.pop(agent, None), self._stored.sources.pop(agent, None)]):
            self._save()
        self._release_confirmed()

    def is_required(self, agent: str) -> bool:
        """Return whether the robot depends on an agent, or on a scan or reading of its name."""
        return agent in self._stored.sources or bool(self._written(agent, self._read))

    @property
    def has_pinned(self) -> bool:
        """Whether any obstacle is kept from expiring."""
        return bool(self._pinned)

    def pin(self, obstacle: str) -> None:
        """Keep an obstacle from expiring until `unpin` is called."""
        self._pinned.add(obstacle)

    def unpin(self, obstacle: str) -> None:
        """Let an obstacle expire again. One that has expired meanwhile is removed, unless it awaits a heartbeat."""
        self._pinned.discard(obstacle)
        if not self.is_held(obstacle):
            self._expire(obstacle)

    def holds(self, obstacle: str) -> bool:
        """Return whether an obstacle that has just expired must stay for now. `expire` is called later."""
        if not (self._holds_obstacles and (agents := self._agents_of(obstacle))):
            self._reporters.pop(obstacle, None)
            self._expired_ns.pop(obstacle, None)
            return obstacle in self._pinned
        self._expired_ns[obstacle] = max(map(self._heard_ns, agents))
        return True

    def is_held(self, obstacle: str) -> bool:
        """Return whether an obstacle has expired, and stays until a heartbeat."""
        return obstacle in self._expired_ns

    def outlasts(self, obstacle: str, ended_ns: int) -> bool:
        """Return whether an obstacle that has ended at this time must stay, since its reporter may have failed."""
        return obstacle in self._pinned or self._awaits_heartbeat(obstacle, ended_ns)

    # What the robot's decisions ask.

    def failures(self, subject: str) -> Iterator[str]:
        """Describe each agent that has written a subject and is not running, with the way back."""
        self._read.add(subject)
        self._holds_obstacles |= subject == OBSTACLES
        for agent, name in self._failures.items():
            if written := self._written(agent, [subject]):
                yield f"the agent {name}, which {written}, is not running; start it, or {_goodbye(name)}"

    def remember_source(self, name: str, what: str) -> None:
        """Keep requiring a scan or a reading that the config file does not name, also after a restart."""
        sources, key = self._stored.sources, id_for(name)
        if self._store is None or what in sources.get(key, ()):
            return
        if key in sources or len(sources) < SOURCES_MAX:
            sources.setdefault(key, set()).add(what)
            self._save()

    def absent_sources(self, what: str, known: Iterable[str]) -> Iterator[tuple[str, str]]:
        """Yield the id of each remembered source of `what` that is not among some names, and the way back."""
        if keys := {key for key, feeds in self._stored.sources.items() if what in feeds}:
            for key in sorted(keys.difference(map(id_for, known))):
                yield key, f"start its program, or {_goodbye(key)}"

    def _attribute(self, sender: str, subject: str) -> list[str]:
        """Record a write, and return the agents of its sender."""
        agents = [
            agent
            for agent, (own, _) in self._heartbeats.items()
            if own == sender
            and agent not in self._failures  # another program may have its sender's name by now
        ]
        for agent in agents:
            self._add(agent, [subject])
        if not agents:
            _add_bounded(self._unattributed.setdefault(sender, set()), [subject])
            if len(self._unattributed) > AGENTS_MAX:
                del self._unattributed[next(iter(self._unattributed))]
        return agents

    def _add(self, agent: str, subjects: Iterable[str]) -> None:
        if _add_bounded(self._stored.writes.setdefault(agent, set()), subjects):
            self._save()

    def _add_unexplained(self, obstacle: str, sender: str | None, ends_ns: int) -> None:
        self._unexplained.pop(obstacle, None)
        self._unexplained[obstacle] = sender, ends_ns
        if len(self._unexplained) > REPORTED_OBSTACLES_MAX:
            first = min(self._unexplained, key=lambda key: self._unexplained[key][1])
            self.note_removal(first, self._unexplained[first][1])

    def _suspects(self) -> list[str]:
        return [agent for agent, subjects in self._stored.writes.items() if _SUSPECTED in subjects]

    def _review_suspicion(self, agent: str, now_ns: int) -> None:
        """After an agent's heartbeat, clear all that were heard since the last unattributed obstacle has ended."""
        for obstacle in [key for key, each in self._unexplained.items() if each[1] < now_ns]:
            self.note_removal(obstacle, now_ns)
        if self._unexplained:
            if now_ns < self._suspects_until_ns:
                self._add(agent, [_SUSPECTED])
            return
        until_ns = self._unexplained_until_ns
        if cleared := [each for each in self._suspects() if self._heard_ns(each) > until_ns]:
            for each in cleared:
                self._stored.writes[each].remove(_SUSPECTED)
            self._save()

    def _written(self, agent: str, read: Collection[str]) -> str:
        """Say which of some subjects an agent writes, as in `writes set/tasks`; empty if it writes none."""
        written = self._stored.writes.get(agent, set())
        if OBSTACLES in read and OBSTACLES in written:
            return "reports obstacles"
        if OBSTACLES in read and _SUSPECTED in written:
            return "may be the one that reports obstacles"
        for subject in read:
            kind, _, name = subject.partition("/")
            is_any = name == "+" and any(each.startswith(f"{kind}/") for each in written)
            if name and (subject in written or _ANY_STATE in written or is_any):
                return f"writes {subject}"
        return ""

    def _agents_of(self, obstacle: str) -> list[str]:
        """Return the required agents that may have made the last report of an obstacle."""
        if (agents := self._reporters.get(obstacle)) is None:
            return []
        return [each for each in agents or self._stored.writes if self._written(each, [OBSTACLES])]

    def _heard_ns(self, agent: str) -> int:
        return self._heartbeats.get(agent, ("", 0))[1]

    def _awaits_heartbeat(self, obstacle: str, since_ns: int) -> bool:
        """Return whether the robot depends on an obstacle whose reporter has sent no heartbeat after some time."""
        agents = self._agents_of(obstacle) if self._holds_obstacles else ()
        return any(self._heard_ns(agent) <= since_ns for agent in agents)

    def _release_confirmed(self) -> None:
        for obstacle, since_ns in list(self._expired_ns.items()):
            if not self._awaits_heartbeat(obstacle, since_ns):
                self._end_hold(obstacle)

    def _release(self, obstacle: str) -> None:
        del self._reporters[obstacle]
        self._end_hold(obstacle)

    def _end_hold(self, obstacle: str) -> None:
        if self._expired_ns.pop(obstacle, None) is not None and obstacle not in self._pinned:
            self._expire(obstacle)

    def _save(self) -> None:
        if self._store is not None:
            self._store(msgspec.json.encode(self._stored))


def _add_bounded(known: set[str], subjects: Iterable[str]) -> bool:
    """Add subjects to a set, and return whether it has changed."""
    before = len(known)
    for subject in subjects:
        has_room = len(known) < SUBJECTS_MAX or subject in known or "/" not in subject
        known.add(subject if has_room else _ANY_STATE)
    return len(known) > before


def _goodbye(name: str) -> str:
    return f"if it is gone for good, publish an empty message on local/flockmq/agent/{name}/goodbye"
