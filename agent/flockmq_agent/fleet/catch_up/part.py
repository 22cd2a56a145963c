"""The part that decides whether the device is catching up, has caught up with a neighbour, or is alone.

A device that starts, or gets a link after a time without any, is *catching up*. It has *caught up* once its world has
the retained values and obstacle events of its neighbours, and stays so until it has lost all links. That says nothing
about the rest of the fleet, since these neighbours may have been away, too. For the same reason the device waits for
all linked neighbours at first. After CATCH_UP_S, one of them is enough.

A device without a link is *alone*. After its start, it first waits CATCH_UP_S for one if it has a fleet: its
configuration has addresses of other devices, its stored state shows some, or mDNS finds one. They may be about to dial
it. So a single device with mDNS waits only until its first search has ended.

A program that uses `flockmq.connect` has a link too, but knows only what this device has told it. So a linked node
counts as a neighbour only if it is a device of the site, is dialled from here, or passes on the heartbeats of devices.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.catch_up import ALONE, CATCH_UP_S, CATCHING_UP, CAUGHT_UP
from flockmq_agent.contract.local_topics import CATCH_UP_TOPIC
from flockmq_agent.contract.payloads.problem import CATCH_UP, NOTE
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import CatchUpEvent, LinkChangedEvent, ValuesChangedEvent
from flockmq_agent.core.parts.protocols import CatchesUp
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.network.part import NetworkPart
from flockmq_broker.api.node import PROGRAM_PREFIX
from flockmq_broker.api.runtime import wait_for_event

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext

POLL_S: Final = 0.05
"""The interval of comparisons with the neighbours while operations may be waiting. Each may cost one digest."""
SLOW_POLL_S: Final = 0.5
"""The interval after that, and while the only links lead to nodes that are not devices."""
_NEW_BOARD: Final = "awaits first sync"
"""The name of the stored value that a new board has until it has caught up, so that a restart does not end its wait."""


class CatchUpPart(Part, CatchesUp):
    """Keeps `World.catch_up` current, and publishes it."""

    def __init__(self, context: PartContext) -> None:
        self._node = context.node
        self._world = context.world
        self._local_device = context.local_device
        self._emit = context.parts.emit
        self._neighbourhood = context.parts.require(NetworkPart).neighbourhood
        config = context.config
        self._expects_neighbours = config.expects_neighbours
        self._has_addresses = bool(config.neighbour or config.hub or config.discovery.seeds)
        self._world.catch_up = CATCHING_UP
        self._is_running = False
        self._is_starting = True
        """Whether the device has been catching up ever since its start."""
        self._deadline_s = time.monotonic() + CATCH_UP_S
        self._links: dict[str, bool] = {}
        """By linked node: whether the world is known to have its state."""
        self._link_lost_ns = 0
        """When a link to another device last went down."""
        self._links_changed = asyncio.Event()
        self._is_stored_as_new = bool(self._node.stored_values.restored(_NEW_BOARD))
        self._is_new = self._is_stored_as_new or (self._node.joining and bool(config.rule))
        """Whether the device has never caught up. Only rules ask, so other devices do not store it."""

    def has_fleet(self) -> bool:
        members = self._world.snapshot().members
        return self._has_addresses or any(name != self._world.device for name in members)

    def may_have_fleet(self) -> bool:
        """Return whether other devices are known to exist, or mDNS may be about to bring a link."""
        return self.has_fleet() or self._neighbourhood.expects_link_by_mdns()

    def is_worth_waiting(self) -> bool:
        if self._world.catch_up == CATCHING_UP:
            self._update()  # the first operation may come before the first comparison
        return self._world.catch_up == CATCHING_UP and time.monotonic() < self._deadline_s

    def awaits_first_state(self) -> bool:
        return self._is_new and (self._expects_neighbours or self._world.catch_up == CATCHING_UP)

    def listens(self) -> Listeners:
        return {LinkChangedEvent: self._on_link}

    async def start(self) -> None:
        self._deadline_s = time.monotonic() + CATCH_UP_S
        self._update()
        self._is_running = True
        self._publish()

    def runs(self) -> PartTasks:
        return {"catching up": self._keep_comparing}

    async def stop(self) -> None:
        self._is_running = False

    def report(self, report: dict[str, Any]) -> None:
        report["catch_up"] = self._world.catch_up

    def problems(self) -> Iterator[ProblemFinding]:
        if self._world.catch_up == CATCHING_UP and (self._links or self.may_have_fleet()):
            awaited = ", ".join(self._awaited())
            yield ProblemFinding(
                CATCH_UP, "catching up, so its view of the fleet may be out of date",
                f"it is fetching the state of {awaited}" if awaited else "it is waiting for its first link",
                "wait a few seconds; if this persists, check the speed of its links", NOTE,
            )  # fmt: skip

    def _on_link(self, link: LinkChangedEvent) -> None:
        if link.peer.startswith(PROGRAM_PREFIX):
            return
        if link.up:
            self._links[link.peer] = False
        else:
            self._links.pop(link.peer, None)
            if link.peer in self._world.snapshot().status:
                self._link_lost_ns = time.monotonic_ns()
        self._links_changed.set()
        self._update()

    async def _keep_comparing(self) -> None:
        await self._node.delivered()  # the stored state shows whether there are other devices
        while True:
            self._links_changed.clear()
            awaited = self._awaited() if self._world.catch_up == CATCHING_UP else []
            if awaited and (matching := self._node.replication.caught_up_with(awaited)):
                await self._node.delivered()
                if not self._links_changed.is_set():
                    self._links.update(dict.fromkeys(matching, True))
            self._update()
            await wait_for_event(self._links_changed, self._pause_s())

    def _pause_s(self) -> float | None:
        """Return the time until the next comparison; None if only a change of the links can change the state."""
        if self._world.catch_up == CATCHING_UP:
            return POLL_S if time.monotonic() < self._deadline_s else SLOW_POLL_S
        return SLOW_POLL_S if self._links and not self._known_neighbours() else None

    def _awaited(self) -> list[str]:
        return sorted(name for name, is_matched in self._links.items() if not is_matched)

    def _known_neighbours(self) -> list[str]:
        devices, links = self._world.snapshot().status, self._node.links
        return [name for name in self._links if name in devices or links.dialled_at(name)]

    def _relays(self) -> list[str]:
        """Return all linked nodes if other devices are heard although none of them has a link to this one."""
        world = self._world.snapshot()
        last_seen_ns = (world.peers[name].heard_ns for name in world.alive(time.monotonic_ns()))
        return list(self._links) if max(last_seen_ns, default=0) > self._link_lost_ns else []

    def _next_state(self) -> str:
        state, neighbours = self._world.catch_up, self._known_neighbours() or self._relays()
        if state == CAUGHT_UP and neighbours:
            return CAUGHT_UP
        is_late = state == CATCHING_UP and time.monotonic() >= self._deadline_s
        if any(self._links[name] for name in neighbours) and (is_late or not self._awaited()):
            return CAUGHT_UP
        expects_link = self._is_starting and not is_late and self.may_have_fleet()
        return CATCHING_UP if self._awaited() or expects_link else ALONE

    def _update(self) -> None:
        if not self._node.has_restored or (state := self._next_state()) == self._world.catch_up:
            return
        self._world.catch_up, self._is_starting = state, False
        self._deadline_s = time.monotonic() + CATCH_UP_S
        self._is_new &= state != CAUGHT_UP
        if self._is_running:
            self._publish()
            self._emit(CatchUpEvent())
            self._emit(ValuesChangedEvent())

    def _publish(self) -> None:
        if self._is_stored_as_new != self._is_new:
            self._is_stored_as_new = self._is_new
            self._node.stored_values.set(_NEW_BOARD, b"1" if self._is_new else None)
        self._local_device.publish_local(CATCH_UP_TOPIC, {"state": self._world.catch_up})
