"""The part that publishes the fleet's merged values to this device's clients, and tells models and rules of changes.

The values of `MERGED_KINDS` and the states of agents are retained below `local/flockmq/`. The list of obstacles is
built only while it has a subscriber. The part also copies each retained value that a model or rule reads into the
world.

A value that becomes empty is published, but does not stay retained, so finished names do not accumulate. A subscriber
that names it gets the empty value from `current`. A value is not published while operations on its name are waiting.

Some values change without a message: a device falls silent, or a lifetime ends. So all are compared once a second, too.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.contract.local_topics import AGENTS_TOPIC, OBSTACLES_TOPIC
from flockmq_agent.contract.typed_names import id_for, read_name
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    RecordsChangedEvent,
    ValuesChangedEvent,
    WaitingOperationsAppliedEvent,
)
from flockmq_agent.operations.part import OperationsPart
from flockmq_agent.world.kinds.obstacles import obstacle_list
from flockmq_agent.world.kinds.registry import MERGED_KINDS, PREFIX
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.core.parts.base import CurrentValues, Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.kinds.base import SharedKind
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.api.topics import Delivered

COMPARE_S: Final = 1.0
OBSTACLES_S: Final = 0.1
"""Minimum time between two lists of obstacles."""
_KINDS: Final = {PREFIX + name: kind for name, kind in MERGED_KINDS.items()}
"""By the parent of their topics."""
_encode: Final = partial(orjson.dumps, default=sorted, option=orjson.OPT_SORT_KEYS)


class MergedValuesPart(Part):
    """The merged values of one device."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._world, self._emit = context.node, context.world, context.parts.emit
        self._is_outdated = context.parts.require(OperationsPart).is_outdated
        self._is_due = self._is_running = False
        self._published: dict[str, dict[str, Any]] = {parent: {} for parent in _KINDS}
        """By the parent of their topics, and by name: the last published values of the names that the world has."""
        self._published_agents: Mapping[tuple[str, str], str] = {}
        self._values: tuple[object, ...] = ()
        """The merged values that models and rules can read, as they were at the last comparison."""
        self._agents: dict[str, dict[str, str]] = {}
        """By device: the states of its agents at the last comparison."""
        self._obstacles_changed = asyncio.Event()
        self._obstacles = b"[]"
        """The last list that subscribers have got."""

    def listens(self) -> Listeners:
        kinds = {topic_class: kind for kind in _KINDS.values() for topic_class in kind.classes}
        return {
            **{topic_class: partial(self._on_replica, kind) for topic_class, kind in kinds.items()},
            **dict.fromkeys(("status", "setting", "device-setting"), self._compare_soon),
            "resources": self._on_resources,
            "obstacle": self._on_obstacle,
            RecordsChangedEvent: self._on_records,
            WaitingOperationsAppliedEvent: self._on_waiting_applied,
        }

    async def start(self) -> None:
        if topics := tuple(self._world.retained.topics):
            self._node.subscribe(self._compare_soon, prefixes=topics)
        self._is_running = True

    def runs(self) -> PartTasks:
        return {"merged values": self._keep_comparing, "obstacles": self._serve_obstacles}

    async def stop(self) -> None:
        self._is_running = False

    def current(self, topic_filter: str) -> CurrentValues:
        if _empty_payload(topic_filter) and not self._node.ingress.retained_entry(topic_filter):
            yield topic_filter, _encode(self._value_of(topic_filter)), 0
        if topic_filter.startswith("local/") and topic_matcher(topic_filter)(OBSTACLES_TOPIC):
            payload = obstacle_list(self._world.snapshot())
            if payload != self._obstacles:
                self._obstacles = b""  # subscribers differ, so all get the next list
            if payload != b"[]" or topic_filter == OBSTACLES_TOPIC:
                yield OBSTACLES_TOPIC, payload, 0

    def _value_of(self, topic: str) -> object:
        """Return a topic's value in the world. It is empty, or not published yet, as while the device starts."""
        world = self._world.snapshot()
        if topic == AGENTS_TOPIC:
            return _by_path(world.agents(time.monotonic_ns()))
        parent, _, name = topic.rpartition("/")
        kind = _KINDS[parent]
        return getattr(world, kind.field).get(name, kind.empty)

    def _on_replica(self, kind: SharedKind, message: Delivered, _: object) -> None:
        if message.topic.rpartition("/")[2] not in kind.unlisted:
            self._compare_soon()

    def _on_records(self, _: RecordsChangedEvent) -> None:
        if self._world.tables.is_watched:
            self._compare_soon()

    def _on_waiting_applied(self, _: WaitingOperationsAppliedEvent) -> None:
        self._values = ()  # an earlier comparison may have seen the value without publishing it
        self._compare()

    def _on_resources(self, message: Delivered, _: object) -> None:
        device = message.topic.rpartition("/")[2]
        resources = self._world.resources(device)
        if resources is not None and resources.agents != self._agents.get(device, {}):
            self._compare_soon()

    def _on_obstacle(self, *_: object) -> None:
        if self._obstacles != b"[]" or self._node.demand.has_subscribers(OBSTACLES_TOPIC):
            self._obstacles_changed.set()

    def _compare_soon(self, *_: object) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._compare)

    def _compare(self) -> None:
        self._is_due = False
        if not self._is_running:
            return
        for topic, before in self._world.retained.topics.items():
            parent, _, name = topic.rpartition("/")
            if entry := self._node.ingress.retained_entry(topic):
                self._world.retained.set(topic, entry.payload)
            elif before or name in self._published.get(parent, ()):
                self._world.retained.set(topic, _empty_payload(topic))
        world, now_ns = self._world.snapshot(), time.monotonic_ns()
        agents = world.agents(now_ns)
        values = (
            *(getattr(world, kind.field) for kind in _KINDS.values()),
            agents, world.alive(now_ns), world.settings, world.retained, world.table_values,
        )  # fmt: skip
        if values != self._values:
            self._values, self._agents = values, {}
            for (device, name), state in agents.items():
                self._agents.setdefault(device, {})[id_for(name)] = state
            self._emit(ValuesChangedEvent())
            try:
                self._publish_changes(world, agents)
            except Refused:
                self._values = ()  # the next comparison tries again

    def _publish_changes(self, world: Snapshot, agents: Mapping[tuple[str, str], str]) -> None:
        if agents != self._published_agents:
            self._publish(AGENTS_TOPIC, _by_path(agents))
            self._published_agents = agents
        for parent, kind in _KINDS.items():
            published, values = self._published[parent], getattr(world, kind.field).copy()
            for name in sorted({name for name, _ in published.items() ^ values.items()}):
                if self._is_outdated(f"{parent}/{name}"):
                    continue
                if name not in kind.unlisted and (name in values or published[name]):
                    self._publish(f"{parent}/{name}", values.get(name, kind.empty))
                if name in values:
                    published[name] = values[name]
                else:
                    del published[name]

    def _publish(self, topic: str, value: object) -> None:
        # Even an empty value has the retain flag, so that it replaces the previous one at a bridge's broker.
        self._node.publish_nowait(topic, _encode(value), retained=True)
        if not value:
            self._node.drop_local_value(topic)

    async def _keep_comparing(self) -> None:
        while True:
            self._compare()
            self._on_obstacle()
            await asyncio.sleep(self._node.seconds_to_tick(COMPARE_S))

    async def _serve_obstacles(self) -> None:
        while True:
            await self._obstacles_changed.wait()
            self._obstacles_changed.clear()
            self._world.expire_until(time.monotonic_ns())
            is_wanted = self._node.demand.has_subscribers(OBSTACLES_TOPIC)
            payload = obstacle_list(self._world.snapshot()) if is_wanted else b"[]"
            if payload != self._obstacles:
                with suppress(Refused):  # the next comparison tries again
                    self._node.publish_nowait(OBSTACLES_TOPIC, payload)
                    self._obstacles = payload
                await asyncio.sleep(OBSTACLES_S)


def _by_path(agents: Mapping[tuple[str, str], str]) -> dict[str, str]:
    """Return the states of agents by `device/agent`."""
    return {"/".join(key): state for key, state in agents.items()}


def _empty_payload(topic: str) -> bytes:
    """Return the payload of a topic while its merged value is empty; nothing for any other topic or filter."""
    parent, _, name = topic.rpartition("/")
    kind = _KINDS.get(parent)
    if kind and name and read_name(name) == name and name not in kind.unlisted:
        return _encode(kind.empty)
    return b"{}" if topic == AGENTS_TOPIC else b""
