"""One device: node, world, sensor and model, and what connects them.

The mesh delivers messages to the world in batches, inside the process. The sensor's observations are published as
readings and obstacle events, and the inference loop forecasts from the world as it is at that moment.

Decides how long the parts live: the node starts first and stops last. On failure: a sensor that fails is restarted.
Without a working sensor the device still relays and knows the world; without a working model it makes no forecasts.
"""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from flockmq.agent.config.config import Config, load
from flockmq.agent.device_pictures import device_pictures
from flockmq.agent.errors import ConfigError
from flockmq.agent.history.device_history import DeviceHistory
from flockmq.agent.local_topics import (
    COUNT_TOPIC,
    LABELS_TOPIC,
    REMOVE_TOPIC,
    REMOVED_TOPIC,
    STATUS_TOPIC,
    TAUGHT_TOPIC,
    TEACH_TOPIC,
    VERSIONS_TOPIC,
)
from flockmq.agent.messages import Obstacle, PayloadInvalid, decode
from flockmq.agent.network.device_node import (
    identity_from,
    make_node,
    neighbourhood_settings,
    users_from,
)
from flockmq.agent.network.revoked_devices import remove_revoked
from flockmq.agent.problems.device_problems import DeviceProblems, free_share
from flockmq.agent.publishing.counts import OBSTACLES_COUNT
from flockmq.agent.publishing.home_assistant import HomeAssistant
from flockmq.agent.publishing.periodic import PeriodicPublisher
from flockmq.agent.publishing.presence import Presence
from flockmq.agent.publishing.publisher import Publisher
from flockmq.agent.reports.report import device_report, identity_report
from flockmq.agent.sensors.device_sensors import DeviceSensors, make_sensors
from flockmq.agent.settings.device_settings import DeviceSettings
from flockmq.agent.sites.device_sites import DeviceSites
from flockmq.agent.world.changes import WorldChanges
from flockmq.agent.world.current import current_values
from flockmq.agent.world.newest_readings import NewestReadings
from flockmq.agent.world.world import World
from flockmq.broker import topic_names, topics
from flockmq.broker.calls.calls import Calls
from flockmq.broker.discovery.introduction import DEVICE_TOPIC, introduction
from flockmq.broker.discovery.neighbourhood import Neighbourhood
from flockmq.broker.errors import StoreFailed
from flockmq.broker.identity.credentials import Credentials
from flockmq.broker.runtime.startable import Startable, warn_not_started
from flockmq.broker.runtime.tasks import start_task
from flockmq.broker.store.store import Store
from flockmq.broker.tracing.service import serve_traces
from flockmq.streams import Streams

if TYPE_CHECKING:
    from collections.abc import Coroutine, Mapping

    from numpy.typing import ArrayLike

    from flockmq.agent.device_servers import DeviceServers
    from flockmq.agent.hourly.hourly_counts import HourlyCounts
    from flockmq.agent.inference.device_inference import DeviceInference
    from flockmq.agent.interfaces.sensor import Observation, Sensor
    from flockmq.agent.learn.learner import Learner
    from flockmq.agent.observer import Observer
    from flockmq.agent.rules.device_rules import DeviceRules
    from flockmq.agent.shared_inference.shared_models import Answered
    from flockmq.agent.world.changes import ChangeKind, ChangeStream
    from flockmq.broker.node import Delivered
    from flockmq.broker.payload import Payload
    from flockmq.messages import MessageStream, QoS

__all__ = ["Device"]

logger = logging.getLogger(__name__)

STATUS_S: Final = 1.0
"""How often the report for `flockmq status` is published."""
TASKS_S: Final = 5.0
"""How long `stop` waits for the tasks. All end at once, except those of a sensor with a bare `except`."""
NO_LEARNING: Final = "to teach this device labels, add [learn] to its device.toml"


class Device(Startable):
    """A device of the fleet: what `flockmq run` runs.

    Use it as `async with`, or call `start` and `stop`.

    Args:
        config: The path of a device.toml, or the same tables as a dictionary; also what `load_config` returns.
        observer: Is notified of events; for drills and measurements.
        sensor: A sensor of this program, beside those that `config` names.

    Attributes:
        node: Its broker and links. It has `publish`, as `Node` has.
        world: What it knows of the fleet. `world.snapshot()` returns a `Snapshot`.

    Raises:
        AgentError: The configured sensor, features or models cannot be used.
        FlockmqError: The state folder, the device's identity, its users file or a hub's key cannot be used.
    """

    def __init__(
        self,
        config: Config | Mapping[str, Any] | str | Path,
        observer: Observer | None = None,
        *,
        sensor: Sensor | None = None,
    ) -> None:
        if not isinstance(config, Config):
            config = load(config)
        self._observer = observer
        self._name = config.device
        self._starting = asyncio.Lock()
        self._is_started = False
        self._stopping: asyncio.Task[None] | None = None
        """Stops the device; None before `stop`."""
        sensors = make_sensors(config)
        if sensor is not None:
            if "" in sensors:
                raise ConfigError(
                    "there are a sensor= and a [sensor]; name the latter, or remove one"
                )
            sensors[""] = sensor
        self.world = World(config.site, config.device)
        self._changes = WorldChanges(self.world)
        store = Store(Path(config.state), relay_log_on_disk=config.store.relay_log == "disk")
        try:
            self._create_parts(config, store, sensors)
        except BaseException:
            store.close()  # the program may correct the configuration, and try again
            raise

    def _create_parts(self, config: Config, store: Store, sensors: Mapping[str, Sensor]) -> None:
        """Create everything that uses the store."""
        tls, users = identity_from(config), users_from(config)
        self.node = make_node(config, store, tls, users)
        self._streams = Streams(self.node)
        Calls(self.node, config.site)  # tells callers that there is no such service
        self._trust = tls.trust if tls is not None else None
        self._seals = tls.seals if tls is not None else None
        self._credentials: Credentials | None = None
        if tls is not None:
            self._credentials = Credentials(self.node, tls.trust, config.site, tls.seals)
        host = config.broker.host if config.tls is None else config.tls.host
        self._neighbourhood = Neighbourhood(
            self.node, neighbourhood_settings(config), host, trust=self._trust
        )
        self._publisher = Publisher(self.node, config.site)
        self._calls = Calls(self.node, config.site)
        self._home_assistant = HomeAssistant(self._publisher, self.world, config)
        self._presence = Presence(config.device, self._incarnation, self.node.rise_above)
        self._sensors = DeviceSensors(
            sensors, self._publisher, self._incarnation, self._on_observation, self._observer
        )
        serve_traces(self.node, self._calls, self._sensors.read)
        self._status_topic = topic_names.status_topic(site=config.site, device=config.device)
        self._periodic = PeriodicPublisher(
            self._publisher,
            self.world,
            self._presence,
            self._worker_pid,
            [neighbour.name for neighbour in config.neighbour],
        )
        self._periodic.sensors = self._sensors.states
        self._problems = DeviceProblems(self.world)
        self._periodic.problems = self._problems.to_tell
        self._state = config.state
        self.node.watch_links(self._periodic.on_link)
        self._tasks: list[asyncio.Task[None]] = []
        self._sensor_tasks: list[asyncio.Task[None]] = []
        self._model_topic = ""
        if config.model is not None:
            self._model_topic = topic_names.model_topic(site=config.site, name=config.model.name)
        self._inference: DeviceInference | None = None
        if config.model is not None or config.share is not None or config.ask is not None:
            from flockmq.agent.inference.device_inference import DeviceInference  # noqa: PLC0415 - numpy: 12 MB

            self._inference = DeviceInference(
                config, self._publisher, self._calls, self.world, tls, self._observer, self._note
            )
            shared = self._periodic.offers = self._inference.shared_inference
            if shared is not None:
                self._sensors.use(shared.models)
            self._periodic.runtime = self._inference.runtime
            self._periodic.models = self._inference.models.status_names
            self._periodic.lessons = self._inference.lessons
        self._rules: DeviceRules | None = None
        if config.rule:
            from flockmq.agent.rules.device_rules import DeviceRules  # noqa: PLC0415 - few devices have rules

            self._rules = DeviceRules(self._publisher, self.world, config.rule, Path(config.state))
            self._periodic.rules = self._rules.names
        self._hourly = _hourly_counts(config, self._publisher)
        self._periodic.hourly = tuple(each.name for each in config.hourly)
        self._settings = DeviceSettings(self._publisher, self.world, tls, config.state, self._note)
        used = self._inference.elsewhere if self._inference is not None else ()
        self._sites = DeviceSites(
            config, self._publisher, self._calls, self.world, self._trust, self._credentials, used
        )
        self._pictures = device_pictures(config, sensors, self._publisher)
        self._history: DeviceHistory | None = None
        if config.http is not None or config.history is not None:
            self._history = DeviceHistory(config, self.node, self.world)
        self._http = self._servers(config)
        self.node.subscribe(self._deliver)
        self.node.show_current(self._current_values)
        if self._observer is not None:
            self.node.watch_links(self._on_link)

    async def start(self) -> None:
        """Open the broker, dial the neighbours, start sensor and model. Harmless if repeated.

        Raises:
            ConfigError: It was stopped.
            PortInUse: Another program has the broker's port.
            CannotListen: An address cannot be used for another reason.
        """
        if self._stopping is not None:
            raise ConfigError(f"{self._name} was stopped; create a new device to start it again")
        async with self._starting:
            if not self._is_started:
                await self._start()
                self._is_started = True

    async def _start(self) -> None:
        await self.node.start()
        self._publisher.publish_local(DEVICE_TOPIC, introduction(self._name, self._publisher.site))
        await self._neighbourhood.start()
        self._publisher.publish(
            self._status_topic, self._presence.own_status("up", self._publisher.now_ms())
        )
        self._spawn(self._periodic.run(), "periodic reports")
        self._spawn(self._publish_status(), "status")
        self._spawn(self._home_assistant.run(), "Home Assistant")
        if self._credentials is not None:
            self._spawn(self._credentials.run(), "credentials")
        self._settings.start()
        if (gateway := self._sites.start()) is not None:
            self._spawn(gateway, "gateway")
        if self._http is not None:
            await self._http.start()
        if self._inference is not None:
            self._inference.start()
        if self._rules is not None:
            self._spawn(self._rules.run(), "rules")
        if self._hourly is not None:
            self._spawn(self._hourly.run(), "hourly counts")
        if self._pictures is not None:
            self._spawn(self._pictures.run(), "pictures")
        self._sensor_tasks = [self._spawn(run, name) for run, name in self._sensors.runs()]

    async def stop(self) -> None:
        """Publish that the device goes down, and close everything. Harmless if repeated."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop())
        await asyncio.shield(self._stopping)  # every caller waits for the end

    async def __aexit__(self, *error: object) -> None:
        if any(error):
            self._streams.abandon_work()
        await self.stop()

    async def _stop(self) -> None:
        self._streams.close()
        self._changes.close()
        if self._http is not None:
            await self._http.stop()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            _, others = await asyncio.wait(self._tasks, timeout=TASKS_S)
            for task in others:
                logger.error("%s does not end; does it suppress CancelledError?", task.get_name())
        self._settings.close()
        self._sites.stop()
        await self._calls.close()  # before the models: a call could start a transfer
        await self._neighbourhood.stop()
        if self._history is not None:
            await self._history.stop()
        if self._hourly is not None:
            await self._hourly.stop()
        if self._inference is not None:
            await self._inference.stop()
        self._publisher.publish(
            self._status_topic, self._presence.own_status("down", self._publisher.now_ms())
        )
        self._periodic.publish_count()
        try:
            await self.node.committed()
        except StoreFailed as error:
            logger.error("%s: the status `down` could not be stored: %s", self._name, error)
        finally:
            await self.node.stop()

    def stop_sensors(self) -> None:
        """Stop the sensors only."""
        for task in self._sensor_tasks:
            task.cancel()

    def clock(self) -> int:
        """Return the hybrid logical clock's time."""
        return self.node.clock()

    def digest(self, clock: int) -> str:
        """Return a digest that is equal on two devices if their worlds agree at `clock`."""
        return self.world.digest(clock)

    def report(self) -> dict[str, Any]:
        """Return the report that `flockmq status` shows."""
        report = device_report(self.node.statistics(), self.world, self._periodic.uptime_s)
        report |= self._neighbourhood.report()
        if self._trust is not None and self._credentials is not None:
            report["identity"] = identity_report(self._trust, self._credentials)
        if (gateway := self._sites.report()) is not None:
            report["bridges"].append(gateway._asdict())
        report |= self._sensors.report()
        report["crowds"] |= self._home_assistant.crowds
        if self._http is not None:
            report["http"] = self._http.report()
        if self._history is not None and self._history.recorder is not None:
            report["history"] = self._history.recorder.report()
        if self._inference is not None:
            report |= self._inference.report()
        if self._pictures is not None:
            report["pictures"] = self._pictures.report()
        if self._rules is not None:
            report["rules"] = self._rules.report()
        if self._hourly is not None:
            report["hourly"] = self._hourly.report()
        report["disk_free"] = free_share(self._state)
        report["problems"] = msgspec.to_builtins(self._problems.look(report))
        return report

    async def publish(
        self, topic: str, payload: Payload, *, qos: QoS = 0, retain: bool = False
    ) -> None:
        """Publish a message; see `Node.publish`."""
        if not self._is_started:
            warn_not_started(self._name, topic)
        await self.node.publish(topic, payload, qos=qos, retained=retain)

    def messages(self, topic_filter: str) -> MessageStream:
        """Return the messages that match an MQTT topic filter; see `Node.messages`."""
        return self._streams.messages(topic_filter)

    @property
    def readings(self) -> NewestReadings:
        """The newest reading of each sensor in the fleet with all its fields, by (device, name)."""
        return NewestReadings.of(self.world.snapshot())

    def changes(self, *kinds: ChangeKind) -> ChangeStream:
        """Return what the device knows of the fleet now, and then each change, as `Change`s.

        Args:
            kinds: `reading`, `obstacle`, `result`, `alert`, `status`, `model`, `count`, `task` or `setting`; without
                any, all of them.

        Raises:
            ValueError: There is no such kind.
        """
        return self._changes.stream(kinds)

    async def infer(
        self,
        model: str,
        values: ArrayLike,
        *,
        timeout: float = 1.0,
        deadline_ms: float | None = None,
    ) -> Answered:
        """Run a model of the fleet wherever it is answered soonest.

        Args:
            model: The name of a model that this device or another one shares.
            values: Its input.
            timeout: How many seconds the answer may take. Right after the start, allow 10: others are not known yet.
            deadline_ms: The same in milliseconds, from earlier releases.

        Returns:
            Its `output`, an array, and the `device` that ran it.

        Raises:
            AgentError: There is no answer, or device.toml has neither [ask] nor [share].
        """
        shared = self._inference.shared_inference if self._inference is not None else None
        if shared is None:
            raise ConfigError(f"to use {model} of other devices, add [ask] to device.toml")
        allowed_ms = timeout * 1000 if deadline_ms is None else deadline_ms
        return await shared.models.infer(model, values, deadline_ms=allowed_ms)

    async def teach(self, label: str, *, seconds: float = 5.0, by: str = "") -> int:
        """Say what the last seconds showed; the device recognises it from the next reading on.

        Args:
            label: What it was.
            seconds: How far back it began, 60 at most.
            by: Who says so.

        Returns:
            How many examples it has learnt from.

        Raises:
            NotTaught: The model had no reading in that time, the label is invalid, or the disk is full.
            ConfigError: device.toml has no [learn].
        """
        if self._learner is None:
            raise ConfigError(NO_LEARNING)
        return (await self._learner.teach(label, seconds, by)).examples

    def setting(self, name: str, default: Any = None) -> Any:
        """Return what an operator has set for all devices with `flockmq setting`.

        Args:
            name: The setting.
            default: Is returned if nobody has set it.
        """
        return self.world.settings.frozen().get(name, default)

    async def publish_model(self, payload: bytes) -> None:
        """Publish a signed manifest: its version becomes the fleet's current one.

        Raises:
            NotBelieved: It has no valid signature of an operator.
        """
        await self.node.publish(self._model_topic, payload)

    @property
    def _learner(self) -> Learner | None:
        return self._inference.learner if self._inference is not None else None

    def _current_values(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return what a new subscriber gets besides retained values."""
        if topic_filter == VERSIONS_TOPIC and self._inference is not None:
            return [(VERSIONS_TOPIC, self._inference.versions(), 1)]
        if topic_filter == LABELS_TOPIC:
            known = self._learner.report() if self._learner else {"problem": NO_LEARNING}
            return [(LABELS_TOPIC, orjson.dumps(known), 1)]
        self.world.expire_until(now_ns := time.monotonic_ns())
        return [
            *self.world.newest(topic_filter),  # so Home Assistant knows a door after its restart
            *current_values(self.world.snapshot(), topic_filter, now_ns),
            *self._settings.current(topic_filter),
            *self._sites.current(topic_filter),
        ]

    def _deliver(self, batch: list[Delivered]) -> None:
        outcomes = self.world.apply_batch(batch, time.monotonic_ns())
        self._changes.notify()
        if self._inference is not None and self._inference.follows_values:
            self._inference.apply(batch, outcomes)
        for message, outcome in zip(batch, outcomes, strict=True):
            name = topics.classify(message.topic).name
            if name == "obstacle":
                self._on_obstacle(message)
            elif name in {"sensor", "inference"} and self._history is not None:
                self._history.take(name, message, outcome)
            elif name == "local" and message.topic == REMOVE_TOPIC:
                removed = self._periodic.links.remove(message.payload, secured=bool(self._trust))
                self._publisher.publish_local(REMOVED_TOPIC, removed)
            elif name == "local" and message.topic == TEACH_TOPIC:
                if self._inference is None or not self._inference.on_teaching(message.payload):
                    self._publisher.publish_local(TAUGHT_TOPIC, {"problem": NO_LEARNING})
            elif name == "lesson" and self._inference is not None:
                self._inference.on_lesson()
            elif name == "local" and message.topic.startswith(COUNT_TOPIC):
                self._periodic.counts.correct(message.topic, message.payload)
            elif name == "wanted":
                self.node.border.look()
            elif name in {"setting", "device-setting"}:
                self._settings.take(message.topic, message.payload)
            elif name == "outdone":
                self._settings.take_outdone(message.topic, message.payload)
                if self._inference is not None:
                    self._inference.rivals.take(message.topic, message.payload)
            elif name == "model" and self._inference is not None:
                self._inference.models.on_manifest(message.topic)

    def _on_obstacle(self, message: Delivered) -> None:
        """Resume own obstacles from before a restart, and notify the observer of those of other devices."""
        own, observer = message.origin == self._name, self._observer
        if (own and not message.rebuild) or (not own and observer is None):
            return
        try:
            event = decode("obstacle", message.payload)
        except PayloadInvalid:
            return  # counted by the world
        ids = topics.parse(message.topic)
        assert isinstance(event, Obstacle)
        if own:
            self._sensors.remember(ids["id"], event)
        elif observer is not None:
            key = f"{ids['device']}/{ids['id']}/{event.version}/{event.state}"
            observer.obstacle_applied(message.origin, key, time.monotonic_ns(), message.rebuild)

    def _note(self, what: str) -> None:
        if self._history is not None:
            self._history.journal.add("act", "note", what)

    def _on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - the node's callback
        assert self._observer is not None
        self._observer.link_changed(peer, up, time.monotonic_ns())

    def _on_observation(self, observation: Observation, appeared: int) -> None:
        obstacles = ((OBSTACLES_COUNT, appeared),) if appeared else ()
        counts = (*obstacles, *observation.counts)
        self._periodic.counts.add(counts)
        if self._hourly is not None:
            self._hourly.add(counts)
        if self._inference is not None:
            self._inference.observe(observation)

    def _servers(self, config: Config) -> DeviceServers | None:
        """Return the servers for programs and browsers, if device.toml has `[http]`."""
        if config.http is None:
            return None
        assert self._history is not None, "a device with a page has one"
        from flockmq.agent.device_servers import DeviceServers  # noqa: PLC0415 - aiohttp takes memory

        shared = self._inference.shared_inference if self._inference is not None else None
        runner = shared.runner if shared is not None else None
        return DeviceServers(
            config,
            self._publisher,
            self.world,
            self._history,
            self._pictures,
            self._sites,
            self.report,
            lambda: self._problems.now,
            runner,
            self._trust,
            self._observer,
            self._learner,
        )

    async def _publish_status(self) -> None:
        if self._history is not None:
            await self._history.start()
        while True:
            if self._seals is not None:
                remove_revoked(self.world, self._seals)
            report = self.report()
            self._publisher.publish_local(STATUS_TOPIC, report)
            if self._history is not None:
                self._history.look(report)
            await asyncio.sleep(STATUS_S)

    def _incarnation(self) -> int:
        return self.node.incarnation

    def _worker_pid(self) -> int | None:
        return self._inference.worker_pid if self._inference is not None else None

    def _spawn(self, coroutine: Coroutine[None, None, None], name: str) -> asyncio.Task[None]:
        task = start_task(coroutine, f"{self._name} {name}")
        self._tasks.append(task)
        return task


def _hourly_counts(config: Config, publisher: Publisher) -> HourlyCounts | None:
    if not config.hourly:
        return None
    from flockmq.agent.hourly.hourly_counts import HourlyCounts  # noqa: PLC0415 - numpy: 12 MB

    return HourlyCounts(config.hourly, Path(config.state), publisher)
