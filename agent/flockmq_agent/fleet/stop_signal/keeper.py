"""The part that keeps a device's `Permit` current: from the operators' orders, its links, and the other devices.

Every device has it, since cameras and gateways pass a permit on, too. Requests and grants are fields of the resources
message, so they cross devices that know nothing of them, and cost nothing while every device has its permit.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import os
import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.catch_up import ALONE
from flockmq_agent.contract.local_topics import START_TOPIC
from flockmq_agent.contract.payloads.problem import STOP, UNCONFIRMED_STOP
from flockmq_agent.contract.payloads.resources import GRANTS_MAX, STOP_ON
from flockmq_agent.core.interfaces.commissioning import STOP_ORDER, STOP_SETTING
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    CatchUpEvent,
    LinkChangedEvent,
    MotionEvent,
    PermitEvent,
    ResourcesChangedEvent,
    StopSettingEvent,
)
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.signed_documents.restorer import REPEAT_S, random_pause_s
from flockmq_agent.fleet.catch_up.part import POLL_S, CatchUpPart
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.stop_signal.permit import Permit, is_robot_with_permit
from flockmq_agent.fleet.stop_signal.replica import StopReplica
from flockmq_agent.fleet.stop_signal.thaw import Thaw
from flockmq_broker.api.node import LINK_TIMEOUT_MS, PROGRAM_PREFIX
from flockmq_broker.api.runtime import get_logger, uptime_ms, wait_for_event
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.fleet.settings.stop_set import Order
    from flockmq_agent.world.views.view import Heard
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

TICK_S: Final = 1.0
"""How often an idle device notes that it is running. It must be well below the timeout of a link."""
REPEATS_S: Final = 0.25, 0.5, 1.0, 2.0
"""The pauses after which an unanswered request is repeated, since a new link may lose messages until the broadcast
trees have formed. After that, the periodic resources messages repeat it."""
COLLECT_S: Final = 0.01
"""The least time between two answers, so that one message grants the requests that a `go` sets off."""
_IS_STOPPED: Final = "is stopped"
"""The stored value of `Permit.was_stopped`."""
_IS_NEW: Final = "awaits first go"
"""The stored value of `Permit.is_new`."""


class PermitKeeper(Part):
    """Keeps `permit` current, and emits a `PermitEvent` whenever it may have changed."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = local_device = context.local_device
        self._node, self._world, self._emit = context.node, context.world, context.parts.emit
        self._catch_up = context.parts.require(CatchUpPart)
        settings = context.parts.require(SettingsPart)
        self._stops = StopReplica(local_device, settings, settings.trust)
        self._drives_alone = context.config.drive_alone
        self._knows_robot = context.config.is_robot
        """Whether the fleet has a robot. Otherwise nobody needs a permit."""
        self.permit = self._restored_permit(is_robot=context.config.is_robot)
        local_device.start_id = self.permit.start
        self._stored = {_IS_STOPPED: self.permit.was_stopped, _IS_NEW: self.permit.is_new}
        self._is_started = False
        self._links: dict[str, bool] = {}
        """By neighbour: whether this device is known to have caught up with it."""
        self._requests: dict[str, str] = {}
        """By device: its request, until this device has granted it."""
        self._sent_request, self._repeat_at_s, self._pauses_s = "", math.inf, iter(REPEATS_S)
        self._ran_ms = uptime_ms()
        self._thaw = Thaw((), -math.inf)
        self._must_review, self._must_share = asyncio.Event(), asyncio.Event()

    def _restored_permit(self, *, is_robot: bool) -> Permit:
        """Return the permit of a start. A board is new if its state is not that of a device which has run before."""
        node, stored = self._node, self._node.stored_values
        status = topic_names.status_topic(site=self._local_device.site, device=node.device)
        if is_first_start := not node.retained_value(status):
            stored.set_before_start(_IS_NEW, b"1")
        return Permit(
            lambda: os.urandom(6).hex(),
            is_robot=is_robot,
            is_new=is_first_start or bool(stored.restored(_IS_NEW)),
            was_stopped=bool(stored.restored(_IS_STOPPED)),
        )

    def listens(self) -> Listeners:
        return {
            **dict.fromkeys(("setting", "unconfirmed-setting", "outdone"), self._on_order),
            "device-setting": self._on_own_setting,
            "status": self._on_status,
            "resources": self._on_resources,
            StopSettingEvent: lambda _: self._follow_stops(),
            LinkChangedEvent: self._on_link,
            CatchUpEvent: self._on_catch_up,
            MotionEvent: lambda _: self._follow_clock(),
        }

    async def start(self) -> None:
        self._is_started, self._ran_ms = True, uptime_ms()
        self._announce_start()
        self._follow_stops(self._stops.load())

    def runs(self) -> PartTasks:
        return {"permit": self._keep_reviewing, "stops": self._keep_sharing}

    def resources(self, resources: Resources) -> Resources:
        self._follow_clock()
        permit = self.permit
        if not (permit.request or self._must_grant):
            return resources
        granted = [*self._requests][:GRANTS_MAX] if self._must_grant else []
        grants = tuple(map(self._requests.pop, granted))
        return msgspec.structs.replace(resources, permit_request=permit.request, grants=grants)

    def problems(self) -> Iterator[ProblemFinding]:
        """During a stop, list each lost robot that had not confirmed it when it was last heard."""
        if not self._stops.is_site_stopped:
            return
        world = self._world.snapshot()
        states = world.states(time.monotonic_ns())
        for robot in sorted(world.robots()):
            heard = world.resources.get(robot)
            if states.get(robot) == "lost" and not (heard and self._confirms_stop(heard)):
                yield ProblemFinding(
                    STOP, "the stop is not confirmed", "it is out of reach, and may still be moving",
                    "stop it by hand", device=robot, about=UNCONFIRMED_STOP[1],
                )  # fmt: skip

    @property
    def awaited(self) -> list[str]:
        """The neighbours with which the device is not known to have caught up."""
        return sorted(name for name, is_caught_up in self._links.items() if not is_caught_up)

    @property
    def orders(self) -> tuple[str, ...]:
        """The ids of the newest stops and `go`s that the device has."""
        return self._stops.order_ids

    def _confirms_stop(self, heard: Heard[Resources]) -> bool:
        """Return whether a robot's motors have stopped for all stops in force, and not just for an earlier one."""
        if heard.message.stop != STOP_ON:
            return False
        if heard.message.orders is None:  # 0.17.0 lists none, so any message after the stop counts
            return heard.heard_ns > self._stops.last_stop_ns
        return self._stops.in_force.issubset(heard.message.orders)

    def _follow_clock(self) -> None:
        """Tell the permit how much time has passed. Not to run for longer than the timeout of a link is a freeze."""
        before_ms, self._ran_ms = self._ran_ms, uptime_ms()
        permit, elapsed_ms = self.permit, self._ran_ms - before_ms
        permit.pass_time(elapsed_ms / 1000)
        if self._is_started and elapsed_ms > LINK_TIMEOUT_MS:
            had_permit = permit.is_held or permit.is_suspended
            permit.on_freeze(elapsed_ms / 1000)
            if had_permit:
                so = "checks for a missed stop" if permit.is_suspended else "needs a new permit"
                what = "%s: the device was frozen for up to %.1f s, so it %s"
                logger.warning(what, self._node.device, elapsed_ms / 1000, so)
            self._thaw = Thaw(self._links, time.monotonic())
            self._announce_start()
            self._changed()

    def _announce_start(self) -> None:
        self._local_device.start_id = self.permit.start
        self._local_device.publish_local(START_TOPIC, {"start": self.permit.start})

    # What the device hears.

    def _on_order(self, message: Delivered, _: object) -> None:
        is_order = message.topic.rpartition("/")[2] == (
            STOP_ORDER if "/unconfirmed-setting/" in message.topic else STOP_SETTING
        )
        if is_order and self._is_started and (order := self._stops.take(message.payload)):
            self._follow_stops([order])
            self._must_share.set()

    def _on_own_setting(self, message: Delivered, _: object) -> None:
        if message.topic == self._stops.own_topic:
            self._follow_stops()
            if message.origin == self._node.device and not message.rebuild:
                self.permit.on_own_stop_lifted_here()
                self._changed()

    def _follow_stops(self, new_orders: Iterable[Order] = ()) -> None:
        if self._is_started:
            self._follow_clock()
            stops = self._stops
            self.permit.follow_stops(of_site=stops.is_site_stopped, own=stops.is_stopped_alone)
            for order in new_orders:
                if not order.is_stop:
                    self.permit.on_go(order.present, order.sent_at)
            self._changed()

    def _on_status(self, *_: object) -> None:
        if not self._knows_robot and self._world.snapshot().robots():
            self._knows_robot = True
            self._must_review.set()

    def _on_resources(self, message: Delivered, _: object) -> None:
        device = message.topic.rpartition("/")[2]
        resources = self._world.resources(device)
        if resources is None or device == self._node.device:
            return
        self._requests.pop(device, None)
        if resources.permit_request:
            self._requests[device] = resources.permit_request
            self._must_review.set()
        self._follow_clock()
        if is_robot_with_permit(resources) or (resources.stop and resources.grants):
            self.permit.renew()
        if (request := self.permit.request) in resources.grants:
            self.permit.on_grant(request)
            self._changed()

    def _on_link(self, link: LinkChangedEvent) -> None:
        if link.peer.startswith(PROGRAM_PREFIX):
            return
        self._follow_clock()
        self._thaw.on_link(link.peer, time.monotonic(), is_up=link.up)
        if link.up:
            self._links[link.peer] = False
            self.permit.follow_links(is_caught_up=False)
        else:
            self._links.pop(link.peer, None)
        self._changed()

    def _on_catch_up(self, _: CatchUpEvent) -> None:
        self._must_review.set()
        self._must_share.set()

    def _changed(self) -> None:
        self._emit(PermitEvent())
        self._must_review.set()
        now = {_IS_STOPPED: self.permit.was_stopped, _IS_NEW: self.permit.is_new}
        for name, is_set in now.items() - self._stored.items():
            self._node.stored_values.set(name, b"1" if is_set else None)
        self._stored = now

    # What it does about that.

    @property
    def _must_grant(self) -> bool:
        """Whether there are requests that the device may grant. Without a link, it has caught up with nobody."""
        return self.permit.may_grant and bool(self._requests and self._links)

    @property
    def _has_business(self) -> bool:
        """Whether the device needs a permit, or has one that another device needs."""
        permit = self.permit
        return (permit.is_waiting and self._knows_robot) or (
            permit.is_held and bool(self._requests)
        )

    async def _keep_reviewing(self) -> None:
        while True:
            self._must_review.clear()
            self._follow_clock()
            pause_s = self._node.seconds_to_tick(TICK_S)
            if self._has_business:
                await self._compare_with_neighbours()
                self._review()
                pause_s = POLL_S if self.awaited else min(pause_s, self._send_request())
                if self.permit.is_suspended:
                    pause_s = min(pause_s, POLL_S)
            if self._must_grant:
                self._emit(ResourcesChangedEvent())
                await asyncio.sleep(COLLECT_S)
            else:
                await wait_for_event(self._must_review, pause_s)

    async def _compare_with_neighbours(self) -> None:
        replication = self._node.replication
        if self.awaited and (matching := replication.caught_up_with(self.awaited)):
            await self._node.delivered()  # with any stop that has come over those links
            still = replication.caught_up_with(matching)  # a link may have been replaced meanwhile
            self._links.update({name: True for name in still if name in self._links})

    def _review(self) -> None:
        """Tell the permit how far the device has caught up."""
        self._follow_clock()
        permit, before = self.permit, (self.permit.is_held, self.permit.signal)
        if self._thaw.is_over(self._links, time.monotonic()):
            permit.on_thawed()
        permit.follow_links(is_caught_up=not self.awaited)
        if self._drives_alone and self._has_heard_all():
            permit.drive_alone()
        if (permit.is_held, permit.signal) != before:
            self._changed()

    def _send_request(self) -> float:
        """Send the open request if it is new or due again, and return the time until the next repetition."""
        request, now_s = self.permit.request, time.monotonic()
        if not (request and self._links):
            return math.inf
        if request != self._sent_request:
            self._sent_request, self._repeat_at_s, self._pauses_s = request, now_s, iter(REPEATS_S)
        if now_s >= self._repeat_at_s:
            self._repeat_at_s = now_s + next(self._pauses_s, math.inf)
            self._emit(ResourcesChangedEvent())
        return self._repeat_at_s - now_s

    def _has_heard_all(self) -> bool:
        """Return whether the device has the stops of all neighbours that it can find."""
        if self.awaited or not (self._links or self._world.catch_up == ALONE):
            return False
        return self._thaw.has_settled(time.monotonic()) or not self._catch_up.may_have_fleet()

    async def _keep_sharing(self) -> None:
        while True:
            await asyncio.sleep(random_pause_s(len(self._world.liveness.peers.frozen())))
            self._must_share.clear()
            self._stops.share()
            await wait_for_event(self._must_share, REPEAT_S)
