"""All sensors of one device: what they observe is published as readings and obstacle events.

Each sensor has its own task and its own obstacles. A sensor reports all obstacles that it sees, so with common ones a
camera would remove what another one sees. One that fails is restarted (`runner.py`) and disturbs no other.
"""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import asyncio
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX, SENSOR_STATE_CHARACTERS_MAX
from flockmq_agent.contract.messages import Obstacle, PayloadInvalid, decode
from flockmq_agent.contract.payloads.alert import Alert
from flockmq_agent.core.interfaces.sensor import UNNAMED, WORKING_STATES
from flockmq_agent.core.parts.base import Part, Silent
from flockmq_agent.sensors.capabilities.offloading import AsksOthers
from flockmq_agent.sensors.capabilities.sparse_fields import ForgetsFields
from flockmq_agent.sensors.expected_readings import RegularReadings
from flockmq_agent.sensors.mqtt.client_messages import ClientMessages, HearsClients
from flockmq_agent.sensors.publisher import PublishingSensor
from flockmq_broker.services.kept_readings import KeptReadings
from flockmq_broker.topics import contract

if TYPE_CHECKING:
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners, Runs
    from flockmq_agent.core.parts.supervisor import Home
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["DeviceSensors"]

LOOK_S: Final = 5.0
"""How often other parts are told which readings are silent: as often as other devices learn of sensors."""


class DeviceSensors(Part):
    """The sensors of one device."""

    def __init__(self, home: Home) -> None:
        self._device = home.config.device
        self._parts = home.parts
        self._sensors = {
            name: PublishingSensor(
                home, name, partial(self._in_sight_of_others, name), self._giver_of
            )
            for name in home.sensors
        }
        self._forgetting = [s for s in home.sensors.values() if isinstance(s, ForgetsFields)]
        self._givers: dict[str, str] = {}
        """By reading: the sensor that gives it, of those whose names begin alike."""
        watches = {name: each.runner.silence for name, each in self._sensors.items()}
        self._regular = RegularReadings(Path(home.config.state), repr(home.config.sensors), watches)
        hearing = [
            (each.sensor, each.runner.reject)
            for each in self._sensors.values()
            if isinstance(each.sensor, HearsClients)
        ]
        self._messages = ClientMessages(home.node, hearing) if hearing else None
        if keep_s := max((each.keep_s for each in home.config.sensors), default=0):
            KeptReadings(home.node, home.calls, keep_s)
        inference = home.parts.get("inference")
        if inference is not None and inference.shared_inference is not None:
            for sensor in home.sensors.values():
                if isinstance(sensor, AsksOthers):
                    sensor.use(inference.shared_inference.models)

    def listens(self) -> Listeners:
        alerts = {"alert": self._keep_field} if self._forgetting else {}
        return {"obstacle": self._resume, **alerts}

    def runs(self) -> Runs:
        runs = {f"sensor {name}".rstrip(): each.runner.run for name, each in self._sensors.items()}
        if self._parts.is_heard(Silent):
            runs["silent readings"] = self._tell_silent
        return runs | {"regular readings": self._regular.run}

    async def stop(self) -> None:
        await self._regular.write()

    def read(self, topic: str) -> bool:
        """Return whether a sensor reads what clients publish on a topic."""
        return self._messages is not None and self._messages.read(topic)

    async def _tell_silent(self) -> None:
        """Tell which readings have stopped, and all of a sensor that fails. One that has ended may be done."""
        while True:
            found: set[str] = set()
            for each in self._sensors.values():
                watch = each.runner.silence
                is_fine = each.runner.state in {*WORKING_STATES, "ended"}
                found.update(watch.silent(time.monotonic()) if is_fine else watch.known())
            self._parts.tell(Silent(sorted(found)))
            await asyncio.sleep(LOOK_S)

    def _in_sight_of_others(self, name: str) -> int:
        """Return how many obstacles all sensors but one have in sight."""
        return sum(
            each.obstacles.in_sight for other, each in self._sensors.items() if other != name
        )

    def _resume(self, message: Delivered, _: object) -> None:
        """Resume an own obstacle from before a restart of the device; see `ObstacleTracker.remember`."""
        if not message.rebuild or message.origin != self._device:
            return
        try:
            event = decode("obstacle", message.payload)
        except PayloadInvalid:
            return  # counted by the world
        assert isinstance(event, Obstacle)
        obstacle = contract.parse(message.topic)["id"]
        names = [name for name in self._sensors if not name or obstacle.startswith(f"{name}-")]
        if names:  # of door and door-2, the latter has seen door-2-seen-1
            self._sensors[max(names, key=len)].obstacles.remember(obstacle, event)

    def _keep_field(self, message: Delivered, _: object) -> None:
        """Have the sensors give the number that an alert is about, so that it can end."""
        try:
            alert = decode("alert", message.payload)
        except PayloadInvalid:
            return  # a deletion, or counted by the world
        assert isinstance(alert, Alert)
        is_number = isinstance(alert.value, int | float)
        if is_number and (alert.device, alert.state) == (self._device, "on"):
            for sensor in self._forgetting:
                sensor.keep_field(alert.name, alert.field)

    def _giver_of(self, reading: str, sensor: str) -> str:
        """Return whose reading this is if a sensor gives it: `door-2` may be that of door-2, or the 2 of door."""
        if len(self._givers) >= READINGS_PER_DEVICE_MAX:
            self._givers.clear()
        known = self._givers[reading] = max(self._givers.get(reading, ""), sensor, key=len)
        return known

    def resources(self, resources: Resources) -> Resources:
        states = {
            name or UNNAMED: each.runner.state[:SENSOR_STATE_CHARACTERS_MAX]
            for name, each in self._sensors.items()
        }
        return msgspec.structs.replace(resources, sensors=states)

    def report(self, report: dict[str, Any]) -> None:
        """Add the states: `sensor` is the one without a name, if it has anything to report."""
        reports = {name: each.runner.report() for name, each in self._sensors.items()}
        unnamed = reports.pop("", None)
        report |= {"sensor": unnamed} if unnamed is not None else {}
        report |= {"sensors": reports} if reports else {}
        silent = {
            reading: silence
            for each in self._sensors.values()
            if each.runner.state == "delivering"  # or the sensor is the problem
            for reading, silence in each.runner.silence.silent(time.monotonic()).items()
        }
        report |= {"silent_readings": silent} if silent else {}
