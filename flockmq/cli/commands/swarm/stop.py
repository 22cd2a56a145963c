"""`flockmq swarm stop` and `go`: publish an order for a site's robots, and collect their confirmations.

A robot confirms in its resources message, which it sends at once after a change. It counts as stopped only if that
message lists the order, and its motors are reported to have stopped. `flockmq_agent/contract/members.py` decides who
must confirm. The command also waits for a robot whose status is `lost`, since a device that returns from a partition
brings such statuses of healthy robots with it.

The confirmations are collected even if the connected device has not acknowledged the order, since it may have passed
the order on.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq.cli.connection.connect import connect
from flockmq.cli.output.text import print_line, printable
from flockmq_agent.contract.errors import NoDevice, SettingError
from flockmq_agent.contract.local_topics import CALL_CAUSE, MOTORS_TOPIC, START_CAUSE
from flockmq_agent.contract.members import Member, read_member, robots_among
from flockmq_agent.contract.messages import PayloadInvalid, Resources, decode
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.fleet.settings.publishing import publish_order
from flockmq_agent.fleet.settings.setting import read_setting
from flockmq_agent.fleet.settings.stop_set import means_stop, order_filter, read_order
from flockmq_broker.api.node import is_supported
from flockmq_broker.api.runtime import cancel_and_wait, start_task, time_limit_at
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target
    from flockmq.cli.connection.device_client import DeviceClient
    from flockmq_agent.fleet.settings.publishing import SentOrder

_TOPICS: Final = (
    "flock/v1/+/status/+",
    f"flock/v1/+/device-setting/+/{STOP_SETTING}",
    order_filter(),
    "flock/v1/+/resources/+",
)
"""The resources come last, so that the retained values arrive before any of them."""
AWAITED_S: Final = 0.5
"""The interval at which the command prints whom it waits for, if that has changed. Healthy robots confirm sooner."""


class Confirmations:
    """What the robots of a site say about one stop or `go`. It does no I/O."""

    def __init__(self, site: str, order_id: str, *, is_stop: bool) -> None:
        self.site, self._order_id, self._is_stop = site, order_id, is_stop
        self._order_ids = {order_id}
        """The ids of the order, and of later ones that list it. A robot keeps only the newest."""
        self._is_order_published = False
        self._informed: set[str] = set()
        """The devices whose last resources are an answer to the order."""
        self._members: dict[str, Member] = {}
        self._resources: dict[str, Resources] = {}
        self._stopped_alone: set[str] = set()
        """The devices that have a stop of their own, which `go` does not lift."""

    def update(self, topic: str, payload: bytes) -> None:
        """Take an order, or a device's status, resources, or own value of the stop."""
        ids, kind = parse(topic), classify(topic).name
        if ids.get("site") != self.site:
            return
        device = ids.get("device", "")
        if kind == "unconfirmed-setting":
            self._note_order(payload)
        elif kind == "resources":
            with suppress(PayloadInvalid):
                if isinstance(resources := decode("resources", payload), Resources):
                    self._note_resources(device, resources)
        elif kind == "device-setting":
            self._stopped_alone.discard(device)
            with suppress(SettingError, ManifestSignatureError):
                if means_stop(read_setting(read_document(None, topic, payload).data).read()):
                    self._stopped_alone.add(device)
        elif (member := read_member(payload)) is not None:
            self._members[device] = member
        elif device not in self._resources:
            self._members.pop(device, None)

    def is_complete(self) -> bool:
        """Return whether waiting would change nothing."""
        return bool(self._resources) and not self.awaited()

    def awaited(self) -> list[str]:
        """Return the robots that have not answered yet."""
        return [robot for robot in self._robots() if not self._has_answered(robot)]

    def describe_awaited(self) -> str:
        """Return the names of those robots, each with the call into its hardware that delays it."""
        calls = {name: its.stop_reasons.get(CALL_CAUSE) for name, its in self._resources.items()}
        return ", ".join(
            f"{robot} ({printable(call)})" if (call := calls.get(robot)) else robot
            for robot in self.awaited()
        )

    def confirmed(self) -> list[str]:
        """Return the robots whose motors have stopped; after `go`, those that no operator holds any more."""
        others = {*self.unconfirmed(), *self.without_agent()}
        return [
            robot for robot in self._robots() if robot not in others and self._resources[robot].stop
        ]

    def without_agent(self) -> list[str]:
        """Return the rovers that have the stop, and have never had an agent that could have started their motors."""
        informed = self._informed if self._is_stop else ()
        return sorted(device for device in informed if self._resources[device].awaits_first_agent)

    def unconfirmed(self) -> dict[str, str]:
        """Return why each other robot has not confirmed, and what to do about it."""
        return {robot: why for robot in self._robots() if (why := self._why_unconfirmed(robot))}

    def _note_order(self, payload: bytes) -> None:
        with suppress(SettingError, ManifestSignatureError):
            order = read_order(self.site, payload)
            if self._order_id in {order.id, order.replaces, *order.seen}:
                self._order_ids.add(order.id)
                self._is_order_published = True

    def _note_resources(self, device: str, resources: Resources) -> None:
        self._resources[device] = resources
        # A removed device that has returned may not have published its status yet.
        self._members.setdefault(device, Member())
        if resources.orders is None:  # 0.17.0 lists none, so any message after the order counts
            is_informed = self._is_order_published
        else:
            is_informed = not self._order_ids.isdisjoint(resources.orders)
        (self._informed.add if is_informed else self._informed.discard)(device)

    def _robots(self) -> list[str]:
        """Return the robots, and the devices whose release is too old to say whether they are."""
        too_old = (name for name, its in self._resources.items() if not is_supported(its.release))
        return sorted({*robots_among(self._members, self._resources), *too_old})

    def _has_answered(self, robot: str) -> bool:
        """Return whether a robot has said all that it is going to say."""
        if (resources := self._resources.get(robot)) is None:
            return False
        if not is_supported(resources.release):
            return True
        if robot not in self._informed:
            return False
        if self._is_stop:
            return resources.stop == STOP_ON or resources.awaits_first_agent
        return robot in self._stopped_alone or _has_resumed(resources)

    def _why_unconfirmed(self, robot: str) -> str:
        member, resources = self._members[robot], self._resources.get(robot)
        if resources is None or (member.state != "up" and not self._has_answered(robot)):
            return _why_absent(robot, member, is_stop=self._is_stop)
        if not is_supported(resources.release):
            release = printable(resources.release) or "0.1.0"
            too_old = f"its release {release} does not support this command; if it is a robot, stop it by hand"
            return too_old if self._is_stop else ""
        if robot not in self._informed:
            return _why_uninformed(is_stop=self._is_stop)
        if self._is_stop:
            return "" if self._has_answered(robot) else _why_not_stopped(resources)
        if robot in self._stopped_alone:
            return (
                "it has a stop of its own, which `go` does not lift; run "
                f"`flockmq setting set {STOP_SETTING} null --device {robot}`"
            )
        return "" if _has_resumed(resources) else _why_not_resumed(resources)


def _has_resumed(resources: Resources) -> bool:
    return resources.stop == STOP_OFF and START_CAUSE not in resources.stop_reasons


def _why_absent(robot: str, member: Member, *, is_stop: bool) -> str:
    why = "it does not answer" if member.state == "up" else f"it is {member.state}"
    if member.robot is None:
        why += ", and may be a robot"
    if not is_stop:
        do = "run `flockmq swarm go` again once it is back"
    elif member.state == "down":
        do = "check that it is not moving"
    else:
        do = "it may still be moving, so stop it by hand"
    return f"{why}; {do}; if it will not return, run `flockmq fleet remove {robot}`"


def _why_uninformed(*, is_stop: bool) -> str:
    if is_stop:
        return "it may still be moving, so stop it by hand; `flockmq status` shows whether it has refused the stop"
    return "it does not have this `go`; `flockmq status` shows whether it has refused it"


def _why_not_stopped(resources: Resources) -> str:
    if resources.stop in {"", STOP_OFF}:
        return _why_uninformed(is_stop=True)
    if call := resources.stop_reasons.get(CALL_CAUSE):
        return (
            f"it has the stop, but {printable(call)}, and may move it; repeat the command, and stop it by hand if "
            "it moves"
        )
    if resources.commands:
        values = ", ".join(
            f"{each.value:g} on {printable(each.topic)}" for each in resources.commands
        )
        return (
            f"it has the stop and publishes {values}, but its controllers or its agent have not all reported on "
            f"{MOTORS_TOPIC} that the motors have stopped; check them, and stop it by hand if it moves"
        )
    return (
        "it has the stop, but its agent has not reported that the motors have stopped, so they may still be "
        "running; check that the agent runs and does not hang, and that one with its own MQTT client calls "
        "`await control.obey(mqtt)`"
    )


def _why_not_resumed(resources: Resources) -> str:
    if why := resources.stop_reasons.get(START_CAUSE):
        return f"{printable(why)}; run `flockmq swarm go` again, and see `flockmq status` if that does not help"
    return (
        "it is still stopped; run `flockmq swarm go` again, since it may have had a stop that this one has not "
        f"seen; if that does not help, see `flockmq status` and `flockmq setting show {STOP_SETTING}`"
    )


async def change_stop(target: Target, wait_s: float, *, is_stop: bool) -> None:
    """Stop the robots of the connected device's site, or let them resume, and print which have confirmed it.

    Raises:
        SettingError: A robot has not confirmed the change, which stays in force; or a stop has found no robot.
        OutcomeUnknown: The order was sent, but the device has not acknowledged it and not all robots have confirmed
            it, or the device has stopped answering.
        FlockmqError: The order was not sent, or was refused.
    """
    answers, doubt, interruption = None, None, None
    try:
        async with connect(target) as client:
            await client.subscribe(*_TOPICS)
            site, order_id, doubt = await _send_order(target, is_stop=is_stop)
            answers = Confirmations(site, order_id, is_stop=is_stop)
            until_s = asyncio.get_running_loop().time() + wait_s
            await _collect(client, answers, until_s)
    except NoDevice:
        if answers is None:
            raise
        try:  # a device with a full disk drops connections, but accepts new ones
            async with connect(target) as client:
                await client.subscribe(*_TOPICS)
                await _collect(client, answers, until_s)
        except NoDevice as error:
            interruption = error
    _print(answers, is_stop=is_stop)
    unconfirmed = ", ".join(answers.unconfirmed())
    has_robots = bool(unconfirmed or answers.confirmed() or answers.without_agent())
    if interruption or (doubt and (unconfirmed or not has_robots)):
        why = interruption or f"it is not confirmed by {unconfirmed or 'any robot'}"
        risk = "robots may still be moving" if is_stop else "robots may have resumed"
        raise OutcomeUnknown(
            f"the outcome is unknown, and {risk}: the order was sent, but {why}; repeat the command at another device"
        )
    if unconfirmed:
        raise SettingError(f"not confirmed by {unconfirmed}; the change stays in force")
    if is_stop and not has_robots:
        raise SettingError(
            f"no device of site {answers.site} runs a swarm folder or has a [[command]], so no robot has confirmed "
            "the stop; it stays in force for robots that join"
        )


async def _send_order(target: Target, *, is_stop: bool) -> SentOrder:
    """Publish the order, and print the outcome."""
    order, done = await publish_order(target, is_stop=is_stop), "set" if is_stop else "lifted"
    if order.doubt:
        print_line(f"warning: {order.doubt}")
        print_line(f"the stop of site {order.site} may have been {done}; waiting for the robots")
    else:
        print_line(f"the stop of site {order.site} is {done}")
    return order


async def _collect(client: DeviceClient, answers: Confirmations, until_s: float) -> None:
    printing = start_task(_keep_printing_awaited(answers), "the list of awaited robots")
    try:
        with suppress(TimeoutError):
            async with time_limit_at(until_s):
                async for message in client.messages:
                    answers.update(message.topic, message.payload)
                    if answers.is_complete():
                        break
    finally:
        await cancel_and_wait(printing)


async def _keep_printing_awaited(answers: Confirmations) -> None:
    printed = ""
    while True:
        await asyncio.sleep(AWAITED_S)
        if (awaited := answers.describe_awaited()) and awaited != printed:
            print_line(f"still waiting for {awaited}")
            printed = awaited


def _print(answers: Confirmations, *, is_stop: bool) -> None:
    if confirmed := answers.confirmed():
        print_line(f"{'stopped' if is_stop else 'resumed'}: {', '.join(confirmed)}")
    if without_agent := answers.without_agent():
        print_line(
            f"no agent has ever run on {', '.join(without_agent)}; the stop applies when one starts"
        )
    for robot, why in answers.unconfirmed().items():
        print_line(f"{robot} has not confirmed: {why}")
