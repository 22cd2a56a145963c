"""All sensors of one device: what they observe is published as readings and obstacle events.

Each sensor has its own task and its own obstacles. A sensor reports all obstacles that it sees, so with common ones a
camera would remove what another one sees. One that fails is restarted (`sensors/runner.py`) and disturbs no other.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from flockmq.agent.config.factories import call_factory
from flockmq.agent.errors import AgentError
from flockmq.agent.interfaces.sensor import UNNAMED, KnowsName, Sensor
from flockmq.agent.limits import READINGS_PER_DEVICE_MAX, SENSOR_STATE_CHARACTERS_MAX
from flockmq.agent.sensors.asks_others import AsksOthers
from flockmq.agent.sensors.client_messages import ClientMessages, HearsClients
from flockmq.agent.sensors.loop_share import LoopShare
from flockmq.agent.sensors.observations import ObservationPublisher
from flockmq.agent.sensors.obstacles import ObstacleTracker
from flockmq.agent.sensors.runner import SensorRunner
from flockmq.agent.sensors.silence import SilenceWatch

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator, Mapping

    from flockmq.agent.config.config import Config
    from flockmq.agent.interfaces.sensor import Observation
    from flockmq.agent.messages import Obstacle
    from flockmq.agent.observer import Observer
    from flockmq.agent.publishing.publisher import Publisher
    from flockmq.agent.shared_inference.shared_models import SharedModels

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


class DeviceSensors:
    """The sensors of one device.

    Args:
        sensors: By name, from `make_sensors`.
        publisher: The device's publisher.
        incarnation: Returns the number of this start of the device.
        on_observation: Is called with each observation and the number of obstacles that have come into sight.
        observer: Is notified of published obstacle events.
    """

    def __init__(
        self,
        sensors: Mapping[str, Sensor],
        publisher: Publisher,
        incarnation: Callable[[], int],
        on_observation: Callable[[Observation, int], None],
        observer: Observer | None,
    ) -> None:
        self.publisher = publisher
        self.incarnation = incarnation
        self.on_observation = on_observation
        self.observer = observer
        self._sensors = {name: _OneSensor(self, name, each) for name, each in sensors.items()}
        self._givers: dict[str, str] = {}
        """By reading: the sensor that gives it, of those whose names begin alike."""
        hearing = [
            (each.sensor, each.runner.reject)
            for each in self._sensors.values()
            if isinstance(each.sensor, HearsClients)
        ]
        self._messages = ClientMessages(publisher.node, hearing) if hearing else None

    def read(self, topic: str) -> bool:
        """Return whether a sensor reads what this device's clients publish on a topic."""
        return self._messages is not None and self._messages.read(topic)

    def use(self, models: SharedModels) -> None:
        """Let the sensors that want to use models of the fleet."""
        for each in self._sensors.values():
            asking: object = each.sensor
            if isinstance(asking, AsksOthers):
                asking.use(models)

    def runs(self) -> Iterator[tuple[Coroutine[None, None, None], str]]:
        """Yield what runs each sensor until it ends, and its name for the log."""
        for name, each in self._sensors.items():
            yield each.runner.run(), f"sensor {name}".rstrip()

    def in_sight_of_others(self, name: str) -> int:
        """Return how many obstacles all sensors but one have in sight."""
        return sum(
            each.obstacles.in_sight for other, each in self._sensors.items() if other != name
        )

    def remember(self, obstacle: str, event: Obstacle) -> None:
        """Resume an obstacle from before a restart of the device; see `ObstacleTracker.remember`."""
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

    def states(self) -> dict[str, str]:
        """Return the state of each sensor, for the device's resources."""
        return {
            name or UNNAMED: each.runner.state[:SENSOR_STATE_CHARACTERS_MAX]
            for name, each in self._sensors.items()
        }

    def report(self) -> dict[str, Any]:
        """Return the states for `flockmq status`: `sensor` is the one without a name, if it has anything to report."""
        reports = {name: each.runner.report() for name, each in self._sensors.items()}
        unnamed = reports.pop("", None)
        report: dict[str, Any] = {"sensor": unnamed} if unnamed is not None else {}
        report |= {"sensors": reports} if reports else {}
        silent = {
            reading: silence._asdict()
            for each in self._sensors.values()
            if each.runner.state == "delivering"  # or the sensor is the problem
            for reading, silence in each.silence.silent(time.monotonic()).items()
        }
        return report | {"silent_readings": silent} if silent else report


class _OneSensor:
    """A sensor, what runs it, and the obstacles that it has seen."""

    def __init__(self, device: DeviceSensors, name: str, sensor: Sensor) -> None:
        self.sensor = sensor
        self._device = device
        self._name = name
        publisher = device.publisher
        label = f"{publisher.device} {name}".rstrip()
        self.runner = SensorRunner(label, sensor, self._take, has_name=bool(name))
        self.obstacles = ObstacleTracker(
            sensor.ttl_ms,
            device.incarnation,
            others=lambda: device.in_sight_of_others(name),
        )
        self._observations = ObservationPublisher(
            publisher, self.obstacles, self.runner.reject, name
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
        device.on_observation(observation, obstacles.appeared - appeared)
        if published and device.observer is not None:
            await device.publisher.node.committed()
            for key, published_ns in published:
                device.observer.obstacle_published(key, published_ns)
        await self._loop_share.pause()
