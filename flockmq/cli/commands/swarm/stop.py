"""`flockmq swarm stop` and `go`: publish an order for a site's robots, and collect their confirmations.

A robot confirms in its resources message, which it sends at once after a change. It counts as stopped only if its
motors are reported to have stopped. A device that is absent does not say whether it is a robot, so it counts as one.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq.cli.commands.model.absence import absence_in
from flockmq.cli.connection.connect import connect
from flockmq.cli.output.text import print_line, printable
from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.local_topics import MOTORS_TOPIC, START_CAUSE
from flockmq_agent.contract.messages import PayloadInvalid, Resources, decode
from flockmq_agent.contract.payloads.resources import STOP_OFF, STOP_ON
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_broker.api.node import is_supported
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target


class Confirmations:
    """What the devices of a site say about a stop, or about its end. It does no I/O."""

    def __init__(self, site: str, *, is_stop: bool) -> None:
        self._site, self._is_stop = site, is_stop
        self._absences: dict[str, str] = {}
        """By device: `down`, `lost`, or empty."""
        self._resources: dict[str, Resources] = {}

    def update(self, topic: str, payload: bytes) -> None:
        """Take a device's status or resources."""
        ids = parse(topic)
        if ids.get("site") != self._site:
            return
        if classify(topic).name == "resources":
            with suppress(PayloadInvalid):
                if isinstance(resources := decode("resources", payload), Resources):
                    self._resources[ids["device"]] = resources
        elif payload:
            self._absences[ids["device"]] = absence_in(payload)
        else:
            self._absences.pop(ids["device"], None)

    def is_complete(self) -> bool:
        """Return whether waiting would change nothing. The retained statuses arrive before any resources."""
        live = (device for device, absence in self._absences.items() if not absence)
        return bool(self._resources) and all(map(self._has_answered, live))

    def confirmed(self) -> list[str]:
        """Return the robots whose motors have stopped; after `go`, those that no operator holds any more."""
        robots = (
            device
            for device, its in self._resources.items()
            if its.stop and not its.awaits_first_agent
        )
        return sorted(device for device in robots if not self._why_unconfirmed(device))

    def without_agent(self) -> list[str]:
        """Return the rovers that have the stop, and have never had an agent that could have started their motors."""
        resources = self._resources.items()
        return sorted(
            device for device, its in resources if its.awaits_first_agent and self._is_stop
        )

    def unconfirmed(self) -> dict[str, str]:
        """Return why each other device that may be a robot has not confirmed."""
        devices = sorted(self._absences.keys() | self._resources.keys())
        return {device: why for device in devices if (why := self._why_unconfirmed(device))}

    def _has_answered(self, device: str) -> bool:
        """Return whether a device has said all that it is going to say."""
        if (resources := self._resources.get(device)) is None:
            return False
        if self._is_stop:
            return resources.stop in {"", STOP_ON} or resources.awaits_first_agent
        return resources.stop in {"", STOP_OFF} and START_CAUSE not in resources.stop_reasons

    def _why_unconfirmed(self, device: str) -> str:
        resources = self._resources.get(device)
        if resources is not None and self._has_answered(device):
            return _release_problem(resources) if self._is_stop else ""
        if absence := self._absences.get(device):
            return f"it is {absence}, and will get the change when it returns"
        if resources is None:
            return "it does not answer, and will get the change once it can be reached"
        if not self._is_stop:
            return (
                "it is still stopped; run `flockmq swarm go` again, since it may have had a stop that this one has not "
                f"seen; if that does not help, see `flockmq status` and `flockmq setting show {STOP_SETTING}`"
            )
        if resources.stop == STOP_OFF:
            return "it may still be moving; check with `flockmq status` whether it has refused the stop"
        if resources.commands:
            values = ", ".join(
                f"{each.value:g} on {printable(each.topic)}" for each in resources.commands
            )
            return (
                f"it has the stop and publishes {values}, but its controllers or its agent have not all reported on "
                f"{MOTORS_TOPIC} that the motors have stopped"
            )
        return (
            "it has the stop, but its agent has not reported that the motors have stopped, so they may still be "
            "running; check that the agent runs, does not hang, and calls `await control.obey(mqtt)`"
        )


def _release_problem(resources: Resources) -> str:
    """Return why the release of a device that has answered leaves open whether it has stopped; empty if it does not."""
    release = printable(resources.release) or "0.1.0"
    if not is_supported(resources.release):
        return f"its release {release} does not support this command; if it is a robot, stop it by hand"
    # Only for 0.15.0: it takes a subscriber for obedience, and stops commands only in a swarm.
    if release.startswith("0.15.") and resources.stop:
        return f"it has the stop, but its release {release} cannot tell whether the motors have stopped"
    if resources.commands and not resources.stop:
        return f"its release {release} does not stop a [[command]]; stop it by hand"
    return ""


async def change_stop(target: Target, wait_s: float, *, is_stop: bool) -> None:
    """Stop the robots of the connected device's site, or let them go on, and print which have confirmed it.

    Raises:
        SettingError: A device has not confirmed the change, which stays in force; or no device is a robot.
        FlockmqError: The setting was not published.
    """
    async with connect(target) as client:
        for kind in "status", "resources":
            await client.subscribe(f"flock/v1/+/{kind}/+")
        change = SettingChange(STOP_SETTING, "true" if is_stop else "null")
        site = (await publish_setting(target, change)).site
        print_line(f"the stop of site {site} is {'set' if is_stop else 'lifted'}")
        answers = Confirmations(site, is_stop=is_stop)
        with suppress(TimeoutError):
            async with time_limit(wait_s):
                async for message in client.messages:
                    answers.update(message.topic, message.payload)
                    if answers.is_complete():
                        break
    if confirmed := answers.confirmed():
        print_line(f"{'stopped' if is_stop else 'resumed'}: {', '.join(confirmed)}")
    if without_agent := answers.without_agent():
        print_line(
            f"no agent has ever run on {', '.join(without_agent)}; the stop applies when one starts"
        )
    for device, why in (unconfirmed := answers.unconfirmed()).items():
        print_line(f"{device} has not confirmed: {why}")
    if unconfirmed:
        raise SettingError(f"not confirmed by {', '.join(unconfirmed)}; the change stays in force")
    if is_stop and not (confirmed or without_agent):
        raise SettingError(
            f"no device of site {site} runs a swarm folder or has a [[command]], so nothing was stopped"
        )
