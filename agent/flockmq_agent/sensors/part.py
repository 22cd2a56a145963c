"""The part that runs all sensors of a device, and publishes their observations as readings and obstacle events.

Each sensor has its own task and its own set of obstacles. A sensor reports all obstacles that it sees, so with a common
set one camera would remove the obstacles of another. A sensor that fails is restarted (`runner.py`) without
disturbing the others. A program that publishes scans becomes a sensor with its first scan.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec

from flockmq_agent.contract.limits import (
    READINGS_PER_DEVICE_MAX,
    SENSOR_STATE_CHARACTERS_MAX,
    SENSORS_MAX,
)
from flockmq_agent.contract.messages import Obstacle, PayloadInvalid, decode
from flockmq_agent.contract.payloads.alert import Alert
from flockmq_agent.contract.payloads.floor import kind_name
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.core.interfaces.commissioning import camera_setting
from flockmq_agent.core.interfaces.sensor import WORKING_STATES
from flockmq_agent.core.optional_names.fleet_models import HasFleetModels
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import (
    ProgramReadingEvent,
    ResourcesChangedEvent,
    SightEvent,
    SilentReadingsEvent,
)
from flockmq_agent.core.parts.protocols import OverridesConfig, ReadsClientTopics
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.sensors.capabilities import (
    AsksOthers,
    Commissioned,
    CountsObjects,
    DynamicFieldSensor,
    FindsProblems,
    HasDetector,
    MayBeBlind,
    MayBeUnplaced,
)
from flockmq_agent.sensors.client_messages import (
    ClientMessages,
    ClientSubscriber,
    DatedSubscriber,
    waited_ms,
)
from flockmq_agent.sensors.expected_readings import RegularReadings
from flockmq_agent.sensors.obstacle_events import OBSTACLES_MAX
from flockmq_agent.sensors.program_readings import ProgramReadings
from flockmq_agent.sensors.publisher import PublishingSensor
from flockmq_agent.sensors.tracker_interface import TracksObjects
from flockmq_broker.api.node import ReadingsLog
from flockmq_broker.api.topics import SCAN_TOPIC, contract, observer_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.interfaces.sensor import Sensor
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.sensors.tracker_interface import ReceivesScans
    from flockmq_broker.api.topics import Delivered

SILENCE_CHECK_S: Final = 5.0
"""Interval between `SilentReadingsEvent`s; equal to the interval at which sensor states are published."""


class SensorsPart(Part, ReadsClientTopics):
    """The sensors of one device."""

    def __init__(self, context: PartContext) -> None:
        self._device = context.config.device
        self._parts = context.parts
        self._context = context
        self._first_incarnation = context.node.incarnation
        is_wanted = context.config.model.program_readings if context.config.model else False
        self._program_readings = ProgramReadings(
            context.local_device, context.parts.emit, lambda: not is_wanted and bool(self._sensors)
        )
        self._has_features = is_wanted is not False and context.parts.has_listeners(
            ProgramReadingEvent
        )
        """Whether the model has Python features that may want programs' readings."""
        self._sensors = {
            name: self._publishing(name, sensor) for name, sensor in context.sensors.items()
        }
        self._scanning: asyncio.Queue[str] = asyncio.Queue()
        """The names of new scan sensors, until their tasks start. At most SENSORS_MAX exist."""
        self._orphaned_obstacles: dict[str, Obstacle] = {}
        """By id: obstacles from before a restart that belong to programs which have not scanned since."""
        self._refused_scan: tuple[str, int] = ("", 0)
        """Why the last scan topic got no sensor, and how often that has happened."""
        self._scan_topics: dict[str, str] = {}
        """By scan sensor: the topic of its last scan."""
        self._mixed_scans: tuple[str, int] = ("", 0)
        """Which two topics have last fed one sensor, and how often that has happened."""
        for name in context.config.floor.observers if context.config.floor else ():
            if name not in self._sensors and not (name == UNNAMED and "" in self._sensors):
                self._add_scan_sensor(name, is_expected=True)
        self._forgetting = [
            s for s in context.sensors.values() if isinstance(s, DynamicFieldSensor)
        ]
        self._owners: dict[str, str] = {}
        """By reading name: the sensor that owns it, to resolve clashes between sensors whose names share a prefix."""
        watches = {name: publisher.runner.silence for name, publisher in self._sensors.items()}
        self._regular = RegularReadings(
            Path(context.config.state), repr(context.config.sensors), watches
        )
        subscribers = [
            (publisher.sensor, publisher.runner.reject)
            for publisher in self._sensors.values()
            if isinstance(publisher.sensor, ClientSubscriber | DatedSubscriber)
        ]
        self._messages = ClientMessages(context.node, subscribers) if subscribers else None
        if keep_s := max((sensor.keep_s for sensor in context.config.sensors), default=0):
            ReadingsLog(context.node, context.calls, keep_s)
        self._is_started = False
        self._install_cameras()
        self._unplaced_problems = self._watch_unplaced_cameras()
        if (shared := context.parts.find(HasFleetModels)) is not None:
            for sensor in context.sensors.values():
                if isinstance(sensor, AsksOthers):
                    sensor.use(shared.fleet_models)

    def listens(self) -> Listeners:
        alerts = {"alert": self._keep_field} if self._forgetting else {}
        readings = {"sensor": self._program_readings.hear} if self._has_features else {}
        return {"obstacle": self._resume, f"{SCAN_TOPIC}#": self._on_scan, **alerts, **readings}

    async def start(self) -> None:
        self._is_started = True

    def runs(self) -> PartTasks:
        runs = {
            f"sensor {name}".rstrip(): self._sensors[name].run for name in self._context.sensors
        }
        runs["scans"] = self._run_scan_sensors
        if not self._context.sensors:
            return runs
        if self._parts.has_listeners(SilentReadingsEvent):
            runs["silent readings"] = self._emit_silent
        return runs | {
            "regular readings": partial(self._regular.run, self._context.node.seconds_to_tick)
        }

    async def stop(self) -> None:
        await self._regular.write()

    def problems(self) -> Iterable[ProblemFinding]:
        for sensor in self._context.sensors.values():
            if isinstance(sensor, FindsProblems):
                yield from sensor.find_problems()
        for publisher in self._sensors.values():
            yield from publisher.problems()
        yield from self._unplaced_problems()
        why, times = self._refused_scan
        if times:
            why, _, do = why.rpartition("; ")
            yield ProblemFinding("scan", "scans are dropped", why, do, times=times)
        why, times = self._mixed_scans
        if times:
            do = "give each program a name that differs in more than case and punctuation"
            yield ProblemFinding(
                "scan-topics", "two topics feed one observer", why, do, times=times
            )

    def _install_cameras(self) -> None:
        config = self._context.config
        moves = bool(config.floor and config.floor.pose_reading)
        for name, sensor in self._context.sensors.items():
            if isinstance(sensor, Commissioned):
                targets = _remembered_classes(config.floor, name)
                sensor.install(Path(config.state), moves=moves, targets=targets)
                self._parts.require(OverridesConfig).follow(
                    camera_setting(name), sensor.override_options
                )
            if isinstance(sensor, MayBeBlind):
                sensor.report_blindness_to(partial(self._note_blindness, name, sensor))

    def _note_blindness(self, name: str, camera: MayBeBlind, state: str) -> None:
        """Tell this device's model and commands, and then other devices, that a camera is blind or sees again."""
        blind = self._context.local_device.blind_cameras
        for key in name or UNNAMED, camera.counting_reading():
            if state:
                blind[key] = state
            else:
                blind.pop(key, None)
        if self._is_started:
            self._parts.emit(SightEvent())
            self._parts.emit(ResourcesChangedEvent())

    def _watch_unplaced_cameras(self) -> Callable[[], Iterable[ProblemFinding]]:
        sensors = self._context.sensors.items()
        cameras = {name: sensor for name, sensor in sensors if isinstance(sensor, MayBeUnplaced)}
        if not (cameras and self._context.config.model):
            return lambda: ()
        return self._parts.require(TracksObjects).watch_unplaced(cameras)

    def _publishing(self, name: str, sensor: Sensor) -> PublishingSensor:
        others = partial(self._in_sight_of_others, name)
        publishing = PublishingSensor(self._context, name, sensor, others, self._owner_of)
        if self._has_features:
            publishing.observations.on_reading = self._program_readings.sensor_clocks.append
        return publishing

    def _on_scan(self, message: Delivered, _: object) -> None:
        """Pass a program's scan to the sensor of its topic, which the first scan creates."""
        if message.rebuild:
            return
        name = observer_of(message.topic)
        if name in self._context.sensors or name == UNNAMED:
            why = f"{message.topic} has the name of a sensor; choose another last level"
        elif name not in self._sensors and len(self._sensors) >= SENSORS_MAX:
            why = (
                f"{message.topic} would be sensor number {SENSORS_MAX + 1}, which is over the limit; publish under "
                "fewer names"
            )
        else:
            if name not in self._sensors:
                self._add_scan_sensor(name, is_expected=False)
            self._note_scan_topic(name, message.topic)
            sensor = cast("ReceivesScans", self._sensors[name].sensor)
            sensor.put(message.payload, waited_ms(self._context.node, message))
            return
        self._refused_scan = why, self._refused_scan[1] + 1

    def _note_scan_topic(self, name: str, topic: str) -> None:
        before, self._scan_topics[name] = self._scan_topics.get(name, topic), topic
        if before != topic:
            first, second = sorted((before, topic))
            why = (
                f"{first:.60} and {second:.60} both mean {name}, so each replaces the other's scans"
            )
            self._mixed_scans = why, self._mixed_scans[1] + 1

    def _add_scan_sensor(self, name: str, *, is_expected: bool) -> None:
        sensor = self._parts.require(TracksObjects).scan_sensor(is_expected=is_expected)
        self._sensors[name] = self._publishing(name, sensor)
        self._sensors[name].runner.source = f"{SCAN_TOPIC}{name}"
        sensor.reject = self._sensors[name].runner.reject
        for obstacle in [
            obstacle for obstacle in self._orphaned_obstacles if obstacle.startswith(f"{name}-")
        ]:
            self._sensors[name].obstacles.remember(obstacle, self._orphaned_obstacles.pop(obstacle))
        self._scanning.put_nowait(name)

    async def _run_scan_sensors(self) -> None:
        async def run(name: str) -> None:
            await self._sensors[name].run()
            del self._sensors[name]
            self._scan_topics.pop(name, None)

        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(run(await self._scanning.get()))

    def read(self, topic: str) -> bool:
        """Return whether a sensor reads what clients publish on a topic."""
        if topic.startswith(SCAN_TOPIC):
            return True
        return self._messages is not None and self._messages.read(topic)

    async def _emit_silent(self) -> None:
        """Periodically emit the readings that have stopped, including all readings of a failing sensor.

        A sensor that has ended does not count as failing: it may simply be done.
        """
        while True:
            silent_names: set[str] = set()
            for publisher in self._sensors.values():
                watch = publisher.runner.silence
                is_fine = publisher.runner.state in {*WORKING_STATES, "ended"}
                silent_names.update(
                    watch.silent(time.monotonic()) if is_fine else watch.reading_names()
                )
            self._parts.emit(SilentReadingsEvent(sorted(silent_names)))
            await asyncio.sleep(self._context.node.seconds_to_tick(SILENCE_CHECK_S))

    def _in_sight_of_others(self, name: str) -> int:
        """Return how many obstacles all sensors except `name` have in sight."""
        return sum(
            publisher.obstacles.in_sight
            for other, publisher in self._sensors.items()
            if other != name
        )

    def _resume(self, message: Delivered, _: object) -> None:
        """Resume tracking an obstacle of this device from before its restart; see `ObstacleTracker.remember`.

        An event that was sent but not stored can return from a neighbour as a new message, without `rebuild`.
        """
        if message.origin != self._device:
            return
        if not (message.rebuild or message.incarnation < self._first_incarnation):
            return
        try:
            event = decode("obstacle", message.payload)
        except PayloadInvalid:
            return  # counted by the world
        assert isinstance(event, Obstacle)
        if event.reported_by:
            return  # an agent's, which stays until the agent removes it
        obstacle = contract.parse(message.topic)["id"]
        names = [name for name in self._sensors if not name or obstacle.startswith(f"{name}-")]
        if names:  # the longest prefix wins: door-2-seen-1 belongs to door-2, not to door
            self._sensors[max(names, key=len)].obstacles.remember(obstacle, event)
        elif obstacle in self._orphaned_obstacles or len(self._orphaned_obstacles) < OBSTACLES_MAX:
            self._orphaned_obstacles[obstacle] = event

    def _keep_field(self, message: Delivered, _: object) -> None:
        """Make the sensors keep reporting the field that an active alert is about, so that the alert can end."""
        try:
            alert = decode("alert", message.payload)
        except PayloadInvalid:
            return  # a deletion, or counted by the world
        assert isinstance(alert, Alert)
        is_number = isinstance(alert.value, int | float)
        if is_number and (alert.device, alert.state) == (self._device, "on"):
            for sensor in self._forgetting:
                sensor.keep_field(alert.shown_name, alert.field)

    def _owner_of(self, reading: str, sensor: str) -> str:
        """Record that `sensor` produces a reading name, and return the sensor that owns the name.

        The reading `door-2` may belong to the sensor `door-2`, or be the reading `2` of the sensor `door`. The longer
        sensor name wins.
        """
        if len(self._owners) >= READINGS_PER_DEVICE_MAX:
            self._owners.clear()
        owner = self._owners[reading] = max(self._owners.get(reading, ""), sensor, key=len)
        return owner

    def resources(self, resources: Resources) -> Resources:
        states = {
            name or UNNAMED: publisher.runner.state[:SENSOR_STATE_CHARACTERS_MAX]
            for name, publisher in self._sensors.items()
        }
        sensors = self._context.sensors.values()
        cameras = tuple(
            sensor.counting_reading() for sensor in sensors if isinstance(sensor, CountsObjects)
        )
        detectors = [
            sensor.describe_detector() for sensor in sensors if isinstance(sensor, HasDetector)
        ]
        models = {model.name: model for model in (*detectors, *resources.other_models)}
        return msgspec.structs.replace(
            resources,
            sensors=states,
            cameras=cameras,
            blind=dict(self._context.local_device.blind_cameras),
            other_models=tuple(models.values()),
        )

    def report(self, report: dict[str, Any]) -> None:
        """Add the sensors' states. The key `sensor` is for the unnamed sensor, if it has anything to report."""
        reports = {name: publisher.runner.report() for name, publisher in self._sensors.items()}
        unnamed = reports.pop("", None)
        report |= {"sensor": unnamed} if unnamed is not None else {}
        report |= {"sensors": reports} if reports else {}
        silent = {
            reading: silence
            for publisher in self._sensors.values()
            if publisher.runner.state == "delivering"  # otherwise the sensor itself is reported
            for reading, silence in publisher.runner.silence.silent(time.monotonic()).items()
        }
        report |= {"silent_readings": silent} if silent else {}


def _remembered_classes(floor: FloorConfig | None, observer: str) -> set[str]:
    """Return the classes in `remember` as an observer names them, before its `rename`."""
    if floor is None:
        return set()
    remembered = set(map(kind_name, floor.remember))
    renames = floor.observers.get(observer or UNNAMED, ObserverConfig()).renames
    return {kind for kind in (*remembered, *renames) if renames.get(kind, kind) in remembered}
