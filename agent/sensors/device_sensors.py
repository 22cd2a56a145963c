"""All sensors of one device: what they observe is published as readings and obstacle events.

Each sensor has its own task and its own obstacles. A sensor reports all obstacles that it sees, so with common ones a
camera would remove what another one sees. One that fails is restarted (`sensors/runner.py`) and disturbs no other.
"""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq.agent.config.factories import call_factory
from flockmq.agent.errors import AgentError
from flockmq.agent.interfaces.sensor import UNNAMED, KnowsName, Sensor
from flockmq.agent.limits import READINGS_PER_DEVICE_MAX, SENSOR_STATE_CHARACTERS_MAX
from flockmq.agent.messages import Obstacle, PayloadInvalid, decode
from flockmq.agent.part import Counted, Observed, ObstaclePublished, Part
from flockmq.agent.publishing.counts import OBSTACLES_COUNT
from flockmq.agent.sensors.asks_others import AsksOthers
from flockmq.agent.sensors.client_messages import ClientMessages, HearsClients
from flockmq.agent.sensors.loop_share import LoopShare
from flockmq.agent.sensors.observations import ObservationPublisher
from flockmq.agent.sensors.obstacles import ObstacleTracker
from flockmq.agent.sensors.runner import SensorRunner
from flockmq.agent.sensors.silence import SilenceWatch
from flockmq.broker import topics
from flockmq.broker.tracing.service import serve_traces

if TYPE_CHECKING:
    from flockmq.agent.config.config import Config
    from flockmq.agent.interfaces.sensor import Observation
    from flockmq.agent.messages import Resources
    from flockmq.agent.part import Listeners, Runs
    from flockmq.agent.parts import Home
    from flockmq.broker.delivered import Delivered

__all__ = ["DeviceSensors", "make_sensors"]


def make_sensors(config: Config) -> dict[str, Sensor]:
    """Create the sensors of device.toml, by name; that of one without a name is empty.

    Raises:
        AgentError: One of them cannot be used.
    """
    sensors: dict[str, Sensor] = {}
    for each in config.sensors:
        try:
            made = call_factory(each.factory, config.device, each.options, Sensor)
        except AgentError as error:
            if not each.name:
                raise
            raise type(error)(f"sensor {each.name}: {error}") from error
        if isinstance(made, KnowsName):
            made.take_name(each.name)
        sensors[each.name] = made
    return sensors


class DeviceSensors(Part):
    """The sensors of one device."""

    def __init__(self, home: Home) -> None:
        self.home = home
        self._sensors = {name: _OneSensor(self, name, each) for name, each in home.sensors.items()}
        self._givers: dict[str, str] = {}
        """By reading: the sensor that gives it, of those whose names begin alike."""
        hearing = [
            (each.sensor, each.runner.reject)
            for each in self._sensors.values()
            if isinstance(each.sensor, HearsClients)
        ]
        messages = ClientMessages(home.node, hearing) if hearing else None
        serve_traces(home.node, home.calls, lambda topic: bool(messages and messages.read(topic)))
        inference = home.parts.get("inference")
        if inference is not None and inference.shared_inference is not None:
            for sensor in home.sensors.values():
                if isinstance(sensor, AsksOthers):
                    sensor.use(inference.shared_inference.models)

    def listens(self) -> Listeners:
        return {"obstacle": self._resume} if self._sensors else {}

    def runs(self) -> Runs:
        return {f"sensor {name}".rstrip(): each.runner.run for name, each in self._sensors.items()}

    def in_sight_of_others(self, name: str) -> int:
        """Return how many obstacles all sensors but one have in sight."""
        return sum(
            each.obstacles.in_sight for other, each in self._sensors.items() if other != name
        )

    def _resume(self, message: Delivered, _: object) -> None:
        """Resume an own obstacle from before a restart of the device; see `ObstacleTracker.remember`."""
        if not message.rebuild or message.origin != self.home.node.device:
            return
        try:
            event = decode("obstacle", message.payload)
        except PayloadInvalid:
            return  # counted by the world
        assert isinstance(event, Obstacle)
        obstacle = topics.parse(message.topic)["id"]
        names = [name for name in self._sensors if not name or obstacle.startswith(f"{name}-")]
        if names:  # of door and door-2, the latter has seen door-2-seen-1
            self._sensors[max(names, key=len)].obstacles.remember(obstacle, event)

    def giver_of(self, reading: str, sensor: str) -> str:
        """Return whose reading this is if a sensor gives it: `door-2` may be that of door-2, or the 2 of door."""
        if not any(
            other.startswith(f"{sensor}-") or sensor.startswith(f"{other}-")
            for other in self._sensors
        ):
            return sensor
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
            reading: silence._asdict()
            for each in self._sensors.values()
            if each.runner.state == "delivering"  # or the sensor is the problem
            for reading, silence in each.silence.silent(time.monotonic()).items()
        }
        report |= {"silent_readings": silent} if silent else {}


class _OneSensor:
    """A sensor, what runs it, and the obstacles that it has seen."""

    def __init__(self, device: DeviceSensors, name: str, sensor: Sensor) -> None:
        self.sensor = sensor
        self._device = device
        self._name = name
        publisher = device.home.publisher
        label = f"{publisher.device} {name}".rstrip()
        self.runner = SensorRunner(label, sensor, self._take, has_name=bool(name))
        self.obstacles = ObstacleTracker(
            sensor.ttl_ms,
            lambda: publisher.node.incarnation,
            others=lambda: device.in_sight_of_others(name),
        )
        keep_s = next((each.keep_s for each in device.home.config.sensors if each.name == name), 0)
        self._observations = ObservationPublisher(
            publisher, self.obstacles, self.runner.reject, name, keep_s
        )
        self._loop_share = LoopShare(label)
        self.silence = SilenceWatch()

    async def _take(self, observation: Observation) -> None:
        """Publish an observation."""
        device, obstacles = self._device, self.obstacles
        observation = self._observations.with_topic_names(
            self._observations.on_monotonic_clock(observation)
        )
        giver = device.giver_of(str(observation.name), self._name)
        if giver != self._name and observation.reading is not None:
            self.runner.reject(
                "reading",
                f"{observation.name} comes from the sensor {giver} already; give one of them another name",
            )
            observation = observation._replace(reading=None)
        observation = self._observations.with_valid_counts(observation)
        appeared, rejected = obstacles.appeared, self.runner.readings_rejected
        published = self._observations.publish(observation)
        if observation.reading is not None and self.runner.readings_rejected == rejected:
            self.silence.hear(str(observation.name), time.monotonic())
        appeared, parts = obstacles.appeared - appeared, device.home.parts
        if appeared or observation.counts:
            seen = ((OBSTACLES_COUNT, appeared),) if appeared else ()
            parts.tell(Counted((*seen, *observation.counts)))
        parts.tell(Observed(observation))
        if published and parts.is_heard(ObstaclePublished):
            await device.home.node.committed()
            for key, published_ns in published:
                parts.tell(ObstaclePublished(key, published_ns))
        await self._loop_share.pause()
