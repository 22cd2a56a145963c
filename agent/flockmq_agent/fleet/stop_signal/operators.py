"""Tells a robot's `Permit` of the operators' orders, and of how far the device has caught up."""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.catch_up import ALONE
from flockmq_agent.core.interfaces.commissioning import STOP_ORDER, STOP_SETTING
from flockmq_agent.core.parts.events import (
    CatchUpEvent,
    LinkChangedEvent,
    ReportEvent,
    StopSettingEvent,
)
from flockmq_agent.core.signed_documents.restorer import REPEAT_S, random_pause_s
from flockmq_agent.fleet.catch_up.part import POLL_S, CatchUpPart
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.stop_signal.permit import STOPPED, UNINFORMED
from flockmq_agent.fleet.stop_signal.replica import StopReplica
from flockmq_broker.api.node import PROGRAM_PREFIX
from flockmq_broker.api.runtime import wait_for_event

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.fleet.stop_signal.permit import Permit
    from flockmq_broker.api.topics import Delivered

_IS_STOPPED: Final = "is stopped"
"""The stored value of a stopped robot, so that a restart does not make an outdated `go` count."""


class OperatorWatch:
    """Keeps `Permit.operators` current.

    Args:
        context: The device.
        permit: Its permit.
        on_change: Called when the permit may have changed.
    """

    def __init__(self, context: PartContext, permit: Permit, on_change: Callable[[], None]) -> None:
        self._node, self._world = context.node, context.world
        self._permit, self._on_change = permit, on_change
        self._catch_up = context.parts.require(CatchUpPart)
        settings = context.parts.require(SettingsPart)
        self._stops = StopReplica(context.local_device, settings, settings.trust)
        self._is_stored_as_stopped = bool(self._node.stored_values.restored(_IS_STOPPED))
        permit.operators = STOPPED if self._is_stored_as_stopped else UNINFORMED
        self._is_started = False
        self._neighbours: set[str] = set()
        self._reachable_s: dict[str, float] = {}
        """By live device: since when it has been alive without a break."""
        self._must_review, self._must_share = asyncio.Event(), asyncio.Event()

    def listens(self) -> Listeners:
        """See `Part.listens`."""
        return {
            **dict.fromkeys(("setting", "unconfirmed-setting", "outdone"), self._on_order),
            "device-setting": self._on_own_setting,
            StopSettingEvent: lambda _: self._follow_own_setting(),
            LinkChangedEvent: self._on_link,
            CatchUpEvent: self._on_catch_up,
            ReportEvent: self._note_reachable,
        }

    def start(self) -> None:
        """Apply the stored stops."""
        self._stops.load()
        self._is_started = True
        self._permit.follow_stops(is_stopped=self._stops.is_stopped)
        self._changed()

    def runs(self) -> PartTasks:
        """See `Part.runs`."""
        return {"permit": self._keep_reviewing, "stops": self._keep_sharing}

    def _on_order(self, message: Delivered, _: object) -> None:
        is_order = message.topic.rpartition("/")[2] == (
            STOP_ORDER if "/unconfirmed-setting/" in message.topic else STOP_SETTING
        )
        if not (is_order and self._is_started and (order := self._stops.take(message.payload))):
            return
        self._permit.follow_stops(is_stopped=self._stops.is_stopped)
        if not order.is_stop:
            self._on_go(message.origin)
        self._must_share.set()
        self._changed()

    def _on_own_setting(self, message: Delivered, _: object) -> None:
        if message.topic.endswith(f"/{STOP_SETTING}"):
            self._follow_own_setting()

    def _follow_own_setting(self) -> None:
        """Follow the value of the setting for this device alone."""
        if self._is_started:
            was_waiting = self._permit.is_waiting
            self._permit.follow_stops(is_stopped=self._stops.is_stopped)
            if self._permit.is_waiting and not was_waiting:
                self._on_go(origin="")
            self._changed()

    def _on_go(self, origin: str) -> None:
        if origin == self._node.device:
            self._permit.on_own_go()
        elif origin in self._neighbours:
            self._permit.on_go(self._links(), -math.inf)
        else:
            self._permit.on_go(self._links(), self._reachable_s.get(origin, time.monotonic()))

    def _on_link(self, link: LinkChangedEvent) -> None:
        if link.up and not link.peer.startswith(PROGRAM_PREFIX):
            self._neighbours.add(link.peer)
            self._permit.on_link(link.peer)
        else:
            self._neighbours.discard(link.peer)
        self._must_review.set()

    def _on_catch_up(self, _: CatchUpEvent) -> None:
        self._must_review.set()
        self._must_share.set()

    def _note_reachable(self, _: ReportEvent) -> None:
        alive, now_s = self._world.snapshot().alive(time.monotonic_ns()), time.monotonic()
        self._reachable_s = {name: self._reachable_s.get(name, now_s) for name in alive}

    def _links(self) -> dict[str, bool]:
        """Return for each neighbour whether this device has caught up with it."""
        matching = self._node.replication.caught_up_with(sorted(self._neighbours))
        return {name: name in matching for name in self._neighbours}

    def _changed(self) -> None:
        self._on_change()
        self._must_review.set()
        if (is_stopped := self._permit.operators == STOPPED) != self._is_stored_as_stopped:
            self._is_stored_as_stopped = is_stopped
            self._node.stored_values.set(_IS_STOPPED, b"1" if is_stopped else None)

    async def _keep_reviewing(self) -> None:
        permit = self._permit
        while True:
            self._must_review.clear()
            awaits_go = permit.is_waiting and permit.operators == STOPPED
            if permit.is_waiting:
                links = self._links() if awaits_go else {}
                await self._node.delivered()  # with any stop that has come over those links
                if self._must_review.is_set():
                    continue
                has_fleet = self._catch_up.may_have_fleet()
                permit.review(self._world.catch_up, links, time.monotonic(), has_fleet=has_fleet)
                if not permit.operators:
                    self._changed()
            polls = awaits_go and self._world.catch_up != ALONE
            await wait_for_event(self._must_review, POLL_S if polls else None)

    async def _keep_sharing(self) -> None:
        while True:
            await asyncio.sleep(random_pause_s(len(self._reachable_s)))
            self._must_share.clear()
            self._stops.share()
            await wait_for_event(self._must_share, REPEAT_S)
