"""In-memory journal of recent events and latencies, ready for when somebody opens the live page.

The device calls `update` once a second with the report that it builds anyway, so no extra task runs while no page is
open. Changes of the same kind within a second become one event, however many devices they concern. With `[history]`,
the journal also holds the events of earlier runs.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, TypeAlias

from flockmq.features.history.fleet_statistics import (
    LatencySample,
    Pair,
    pair_of,
    pairs_up,
    second_of,
)
from flockmq.features.history.limits import EVENTS_MAX, NAMES_MAX, SECONDS_MAX
from flockmq_agent.contract.payloads.alert import cause_words, value_words
from flockmq_agent.contract.payloads.problem import AGENT, NOTE
from flockmq_agent.core.interfaces.sensor import silent_sensors
from flockmq_agent.core.problems.lost_agent import BEFORE_CONSEQUENCES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_agent.contract.messages import ModelStatus
    from flockmq_agent.world.snapshot import Snapshot

Level: TypeAlias = Literal["good", "bad", "note"]

_LASTING_FAULTS: Final = ("dark", "frozen")
"""The faults of a camera that are events, although its frames keep arriving."""


class JournalEvent(NamedTuple):
    """An entry in the journal, such as a lost device or a new alert."""

    number: int
    """Sequence number, which rises by one with each event."""
    at_ms: int
    """Monotonic time of this device, because wall clocks may be wrong."""
    kind: str
    """device, alert, link, model, act or problem."""
    level: str
    """good, bad or note."""
    text: str


class _Checkpoint(NamedTuple):
    """The state at one update, which the next update is compared with."""

    world: Snapshot
    states: dict[str, str]
    neighbours: frozenset[str]
    links: Mapping[Pair, bool]
    delivered: int
    problem: str
    agent_events: Mapping[str, Level]
    at_ns: int


class EventJournal:
    """Keeps the recent events and latencies that one device has observed.

    Args:
        clock: Returns monotonic time in nanoseconds.
    """

    def __init__(self, clock: Callable[[], int] | None = None) -> None:
        self._clock = clock or time.monotonic_ns
        self.events: deque[JournalEvent] = deque(maxlen=EVENTS_MAX)
        self.seconds: deque[LatencySample] = deque(maxlen=SECONDS_MAX)
        self.figures: dict[str, Any] = {}
        """This device's own figures for the page: message rate, problems and links."""
        self._sensor_faults: dict[tuple[str, str], str] = {}
        """The fault that was last announced, by device and sensor."""
        self.on_event: Callable[[JournalEvent], None] | None = None
        """Called with each new event."""
        self._number = 0
        self._checkpoint: _Checkpoint | None = None

    def add(self, kind: str, level: Level, text: str) -> None:
        """Add an event with the current time."""
        self._number += 1
        event = JournalEvent(self._number, self._clock() // 1_000_000, kind, level, text)
        self.events.append(event)
        if self.on_event is not None:
            self.on_event(event)

    def restore(self, events: Iterable[tuple[int, str, str, str]]) -> None:
        """Add events from earlier runs, each as (age in milliseconds, kind, level, text)."""
        now_ms = self._clock() // 1_000_000
        for age_ms, kind, level, text in events:
            self._number += 1
            self.events.append(JournalEvent(self._number, now_ms - age_ms, kind, level, text))

    def update(self, world: Snapshot, report: Mapping[str, Any]) -> None:
        """Record latencies, and add events for everything that has changed since the last call.

        Args:
            world: The current snapshot of the world.
            report: The device's report (`flockmq_agent/core/reports/builder.py`).
        """
        now_ns, before = self._clock(), self._checkpoint
        neighbours = frozenset(link["name"] for link in report["links"] if link["established"])
        has_links = (
            before is not None
            and world.links is before.world.links
            and neighbours == before.neighbours
        )
        current = _Checkpoint(
            world,
            world.states(now_ns),
            neighbours,
            before.links if before is not None and has_links else _links(world, neighbours),
            report["counters"].get("delivered", 0),
            report["last_problem"],
            _agent_events(report.get("problems", ())),
            now_ns,
        )
        self._checkpoint = current
        self._measure(current, before, report)
        if before is not None:
            self._compare_devices(before.states, current.states)
            self._compare_links(before.links, current)
            self._compare_models(before.world, world)
            self._compare_sensors(before.world, world)
            self._compare_alerts(before.world, world)
            for text, level in current.agent_events.items():
                if text not in before.agent_events:
                    self.add("problem", level, text)
            if current.problem and current.problem != before.problem:
                self.add("problem", "note", current.problem)

    def _measure(
        self, current: _Checkpoint, before: _Checkpoint | None, report: Mapping[str, Any]
    ) -> None:
        since_ns = before.at_ns if before is not None else current.at_ns - 1_000_000_000
        decisions_ms = (
            heard.message.latency_ms
            for heard in current.world.inferences.values()
            if heard.heard_ns > since_ns
        )
        links = [link for link in report["links"] if link["established"]]
        rtts_ms = (link["rtt_ms"] for link in links)
        self.seconds.append(second_of(current.at_ns // 1_000_000, decisions_ms, rtts_ms))
        delivered = current.delivered - before.delivered if before is not None else 0
        elapsed_s = (current.at_ns - since_ns) / 1e9
        self.figures = {
            "rate": round(delivered / elapsed_s) if elapsed_s > 0 else 0,
            "problems": report.get("problems", ()),
            "links": {
                link["name"]: [link["rtt_ms"], link["queued_bundles"], link["dropped"]]
                for link in links
            },
        }

    def _compare_devices(self, before: Mapping[str, str], now: Mapping[str, str]) -> None:
        changed: dict[str, list[str]] = {}
        for name, state in now.items():
            was = before.get(name)
            if was != state and (was, state) != ("stopped", "lost"):
                returns = state == "up" and was in {"lost", "stopped"}
                changed.setdefault("back" if returns else state, []).append(name)
        for state, (level, one, several) in _DEVICE_EVENTS.items():
            names = changed.get(state)
            if names:
                self.add(
                    "device", level, f"{_join_names(names)} {one if len(names) == 1 else several}"
                )

    def _compare_links(self, before: Mapping[Pair, bool], current: _Checkpoint) -> None:
        """Add events for links that went up or down, grouped by device. Links of stopped devices are ignored."""
        if current.links is before:
            return
        stopped = {name for name, state in current.states.items() if state == "stopped"}
        for is_up in (False, True):
            pairs = {
                pair
                for pair, now in current.links.items()
                if now is is_up
                and before.get(pair, False) is not is_up
                and stopped.isdisjoint(pair)
            }
            while pairs:
                ends = Counter(sorted(name for pair in pairs for name in pair))
                most = max(ends, key=lambda name: (ends[name], current.states.get(name) != "up"))
                others = sorted(a if b == most else b for a, b in pairs if most in (a, b))
                pairs = {pair for pair in pairs if most not in pair}
                what = "link" if len(others) == 1 else "links"
                verb = "has a" if is_up and len(others) == 1 else "has" if is_up else "lost its"
                self.add(
                    "link",
                    "good" if is_up else "bad",
                    f"{most} {verb} {what} to {_join_names(others)}",
                )

    def _compare_sensors(self, before: Snapshot, now: Snapshot) -> None:
        if now.resources is before.resources:
            return
        known, self._sensor_faults = self._sensor_faults, {}
        for device, heard in now.resources.items():
            states, blind = heard.message.sensors, heard.message.blind
            silent = silent_sensors(states)
            for name in states:
                was = known.get((device, name), "")
                if blind.get(name) in _LASTING_FAULTS:
                    fault = blind[name]
                else:  # any other blindness is often too brief for an event, but is not a recovery
                    fault = "silent" if name in silent else was if name in blind else ""
                self._sensor_faults[device, name] = fault
                if fault and fault != was:
                    level: Level = "bad" if name in silent else "note"
                    self.add("device", level, f"{name} of {device} is {fault}")
                elif was and not fault:
                    self.add("device", "good", f"{name} of {device} delivers again")

    def _compare_alerts(self, before: Snapshot, now: Snapshot) -> None:
        if now.alerts is before.alerts:
            return
        for key, heard in now.alerts.items():
            alert, previous = heard.message, before.alerts.get(key)
            if (previous.message.state if previous is not None else "off") == alert.state:
                continue
            what = f"{alert.shown_name} of {alert.device}"
            if alert.state == "on":
                self.add(
                    "alert", "bad", f"{alert.rule}: {what} {cause_words(alert.value, alert.limit)}"
                )
            elif value := value_words(alert.value):
                self.add("alert", "good", f"{alert.rule} is over: {what} is {value}")
            else:
                self.add("alert", "good", f"{alert.rule} is over for {what}")

    def _compare_models(self, before: Snapshot, now: Snapshot) -> None:
        if now.models is not before.models:
            for name, model in now.models.items():
                if before.models.get(name) != model:
                    self.add("model", "note", f"{name} version {model.version} was published")
        if now.model_status is before.model_status:
            return
        devices_by_event: dict[tuple[Level, str], list[str]] = {}
        for (device, name), status in now.model_status.items():
            event = _model_event(before.model_status.get((device, name)), status)
            if event is not None:
                devices_by_event.setdefault(event, []).append(device)
        for (level, what), devices in devices_by_event.items():
            self.add("model", level, f"{what} {_join_names(devices)}")


_DEVICE_EVENTS: Final[dict[str, tuple[Level, str, str]]] = {
    "lost": ("bad", "is lost", "are lost"),
    "stopped": ("note", "was stopped", "were stopped"),
    "up": ("good", "is up", "are up"),
    "back": ("good", "is back", "are back"),
}


def _model_event(before: ModelStatus | None, now: ModelStatus) -> tuple[Level, str] | None:
    """Return the level and text of a model event, to be followed by device names; None if there is no event."""
    version = f"{now.name} version {now.version}"
    if now.running == now.version and (before is None or before.running != now.running):
        return "good", f"{version} runs on"
    if before is not None and (before.manifest, before.state) == (now.manifest, now.state):
        return None
    because = f" ({now.reason})" if now.reason else ""
    match now.state:
        case "failed":
            return "bad", f"{version} has failed{because} on"
        case "rolled-back":
            return "bad", f"{version} was rolled back{because} on"
        case "refused":
            return "bad", f"{version} was refused{because} by"
    return None


def _agent_events(problems: Iterable[Mapping[str, Any]]) -> dict[str, Level]:
    """Return the level of each agent's problem by its text. The reason counts the crashes, so each one is an event."""
    events: dict[str, Level] = {}
    for problem in problems:
        if problem["kind"] == AGENT:
            why = problem.get("why", "").partition(BEFORE_CONSEQUENCES)[0]
            text = f"{problem['device']}: {problem['what']}; {why}"
            events[text] = "note" if problem.get("level") == NOTE else "bad"
    return events


def _links(world: Snapshot, neighbours: Iterable[str]) -> dict[Pair, bool]:
    """Return whether each link is up. The device's own are taken first-hand: their topics may predate its start."""
    device = world.device
    links = pairs_up(
        (*ends, heard.message.state == "up" and device not in ends)
        for ends, heard in world.links.items()
    )
    return links | {pair_of(device, name): True for name in neighbours if device}


def _join_names(names: Iterable[str]) -> str:
    """Join names for a sentence, and abbreviate a long list with "and N more"."""
    *others, last = sorted(names)
    if not others:
        return last
    if len(others) >= NAMES_MAX:
        others, last = others[: NAMES_MAX - 1], f"{len(others) - NAMES_MAX + 2} more"
    return f"{', '.join(others)} and {last}"
