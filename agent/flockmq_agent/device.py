"""A device: one member of the fleet, as `flockmq run` starts it or a Python program embeds it.

A device consists of three things, which share one event loop:

- The *node* is its MQTT broker. It serves local clients, such as the user's agent, and links to the nodes of
  neighbouring devices. Together the nodes form the mesh, which carries messages to the whole fleet.
- The *world* is its copy of the fleet's state, which `world/reducer.py` builds from those messages.
- The *parts* do everything else, one feature each: they publish the heartbeat, apply the agent's operations, or run the
  model. `part_table.py` lists them, and says which of them a device needs.

Messages flow in a circle, so a device learns of its own obstacle in the same way as of a neighbour's:

    clients and neighbours <-> node -> world -> parts
                                 ^----------------'

This module puts the three together, starts and stops them, and gives Python programs methods that delegate to them.
If a part cannot be created, device.toml has an error and there is no device. If a part fails later, the others run on,
and its supervisor (`core/parts/supervisor.py`) reports the failure and restarts the failed task.
"""

from __future__ import annotations

import asyncio
import time
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.limits import AGENT_TIMEOUT_S, OBSTACLE_TTL_S
from flockmq_agent.core.config.device_config import Config, load
from flockmq_agent.core.optional_names.fleet_models import HasFleetModels
from flockmq_agent.core.optional_names.learning import NO_LEARNING
from flockmq_agent.core.parts.context import PartContext
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_agent.core.parts.supervisor import PartSupervisor
from flockmq_agent.core.program_api.arguments import check_text
from flockmq_agent.fleet.network.node_factory import identity_from, make_node, users_from
from flockmq_agent.fleet.network.part import NetworkPart
from flockmq_agent.fleet.network.ports import WithoutAmqttPart, name_key, with_free_ports
from flockmq_agent.fleet.status.part import StatusPart
from flockmq_agent.operations.part import OperationsPart
from flockmq_agent.operations.tables import SharedTables
from flockmq_agent.part_table import OWN_PARTS, PartSpec, add_parts, has_inference
from flockmq_agent.sensors.factory import make_sensors
from flockmq_agent.world.kinds.obstacles import report_payload
from flockmq_agent.world.kinds.registry import message_for
from flockmq_agent.world.kinds.tables import record_payload
from flockmq_agent.world.reducer import World
from flockmq_agent.world.summaries.current_values import current_values
from flockmq_agent.world.summaries.earlier_messages import earlier_messages
from flockmq_agent.world.values.newest_readings import NewestReadings
from flockmq_broker.api.errors import CannotListen, StoreFailed
from flockmq_broker.api.node import RpcEndpoint, Store
from flockmq_broker.api.runtime import Startable, get_logger, timeout_ms, warn_not_started
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from numpy.typing import ArrayLike

    from flockmq_agent.core.interfaces.observer import Observer
    from flockmq_agent.core.interfaces.sensor import Sensor
    from flockmq_agent.core.optional_names.fleet_models import Answered
    from flockmq_agent.core.program_api.link_watch import LinkWatch
    from flockmq_agent.core.program_api.messages import MessageStream, QoS
    from flockmq_agent.core.program_api.model_inputs import CurrentInputs
    from flockmq_agent.core.program_api.streams import MessageStreams
    from flockmq_agent.fleet.network.embedded_amqtt.part import AmqttPart
    from flockmq_agent.inference.local.learner_interface import LearnsLabels
    from flockmq_agent.inference.part import InferencePart
    from flockmq_agent.world.changes import ChangeKind, ChangeStream, WorldChanges
    from flockmq_broker.api.runtime import Payload

logger = get_logger(__name__)

Closable = TypeVar("Closable", bound="MessageStreams | LinkWatch | WorldChanges")


class BaseDevice(Startable):
    """A device without the optional features. `flockmq.Device` adds their parts, and describes the arguments."""

    _part_table: ClassVar[Sequence[PartSpec]] = OWN_PARTS

    def __init__(
        self,
        config: Config | Mapping[str, Any] | str | Path,
        observer: Observer | None = None,
        *,
        sensor: Sensor | None = None,
    ) -> None:
        if not isinstance(config, Config):
            config = load(config)
        config, self._port_problem = with_free_ports(config)
        self._config = config
        self._name = config.device
        self._starting = asyncio.Lock()
        self._is_started = False
        self._stopping: asyncio.Task[None] | None = None
        """The task that stops the device; None until `stop` is called."""
        sensors = make_sensors(config, sensor)
        self._world = World(config.site, config.device)
        store = Store(
            Path(config.state),
            relay_log_on_disk=config.store.relay_log == "disk",
            log_bytes_max=config.store.log_mb * 1_000_000,
        )
        try:
            self._assemble(store, sensors, observer)
        except BaseException:
            store.close()  # the program may correct the configuration, and try again
            raise

    def _assemble(
        self, store: Store, sensors: Mapping[str, Sensor], observer: Observer | None
    ) -> None:
        """Create the node and the parts. They share a `PartContext`, through which each part reaches all the rest."""
        config, tls = self._config, identity_from(self._config)
        users = users_from(config)
        self.node = node = make_node(config, store, tls, users)
        self._close_on_stop: list[Callable[[], None]] = []
        self._parts = parts = PartSupervisor(self._world)
        local_device, calls = LocalDevice(node, config.site), RpcEndpoint(node, config.site)
        self._context = PartContext(
            config, node, self._world, local_device, calls, tls, sensors, observer, parts
        )
        self._amqtt: AmqttPart | None = None
        # amqtt's port is not in the table of parts, since it opens before the node, and its failure ends the start.
        if config.amqtt is not None:
            from flockmq_agent.fleet.network.embedded_amqtt import part as amqtt  # noqa: PLC0415 - amqtt takes long to import

            self._amqtt = amqtt.AmqttPart(config, node, users)
            parts.add("amqtt", self._amqtt)
        elif self._port_problem is not None:
            parts.add("amqtt", WithoutAmqttPart(self._port_problem))
        add_parts(self._context, self._part_table)
        self._connect_node()

    def _connect_node(self) -> None:
        """Have the node deliver its messages to the supervisor, which feeds the world and then the parts.

        Delivery does not wait for the disk. A robot drives on during a stalled write, so its world must not lack an
        obstacle meanwhile. After a partition, an obstacle's newest event also comes as a *preview*, ahead of the
        backlog. It thus arrives twice, which the reducer ignores.

        The node also learns which topics the parts need in full rather than as samples, and which current values
        it can show to a new MQTT subscriber.
        """
        node, parts = self.node, self._parts
        node.subscribe(
            parts.deliver,
            prefixes=parts.prefixes,
            waits_for_disk=False,
            takes_samples=True,
            takes_previews=True,
        )
        self._world.newest_event = node.newest_event
        node.demand.add_reader(parts.reads)
        node.retained.show_current(self._current_values, self._world.newest_clock)

    async def start(self) -> None:
        """Open the broker, dial the neighbours, and start the sensors and the model. Idempotent.

        Raises:
            ConfigError: The device has been stopped.
            PortInUse: Another program uses the broker's port.
            CannotListen: An address cannot be used for another reason.
        """
        if self._stopping is not None:
            raise ConfigError(f"{self._name} was stopped; create a new device to start it again")
        async with self._starting:
            if not self._is_started:
                if self._amqtt is not None:
                    await self._amqtt.open()
                try:
                    await self.node.start()
                except CannotListen as error:
                    name_key(error, self._config)
                    raise
                await self._parts.start()
                self._is_started = True

    async def stop(self) -> None:
        """Publish the status `down`, and close everything. Idempotent."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop())
        await asyncio.shield(self._stopping)  # every caller waits for the shutdown

    async def __aexit__(self, *error: object) -> None:
        if any(error):
            self._streams.abandon_work()
        await self.stop()

    async def _stop(self) -> None:
        """Stop the parts before the node, which must still store and send their last messages."""
        for close in self._close_on_stop:
            close()
        await self._parts.require(OperationsPart).apply_waiting()
        await self._parts.stop()
        await self._context.calls.close()
        try:
            await self.node.committed()
        except StoreFailed as error:
            logger.error("%s: the status `down` could not be stored: %s", self._name, error)
        finally:
            await self.node.stop()
            if self._amqtt is not None:
                await self._amqtt.close()

    def reload(self) -> None:
        """Read the users file and the device's certificates again, as SIGHUP does. Problems are logged."""
        self.node.reload()
        if self._amqtt is not None:
            self._amqtt.reload()
        credentials = self._parts.require(NetworkPart).credentials
        if credentials is not None:
            credentials.reload()

    def stop_sensors(self) -> None:
        """Stop the sensors only."""
        self._parts.cancel("sensors")

    def clock(self) -> int:
        """Return the hybrid logical clock's time."""
        return self.node.clock()

    def digest(self, clock: int) -> str:
        """Return a digest that is equal on two devices if their worlds agree at `clock`."""
        return self._world.digest(clock)

    def report(self) -> dict[str, Any]:
        """Return the report that `flockmq status` shows."""
        return self._parts.require(StatusPart).collect()

    async def publish(
        self, topic: str, payload: Payload, *, qos: QoS = 0, retain: bool = False
    ) -> None:
        """Publish a message; see `Node.publish`."""
        check_text(topic, "the topic")
        if not self._is_started and self._stopping is None:
            warn_not_started(self._name, f"the message on {topic}")
        await self.node.publish(topic, payload, qos=qos, retained=retain)
        if qos:
            await self._parts.require(OperationsPart).wait_for_effect(topic, payload)

    # The operations of an agent that runs in this process. `operations/part.py` describes how they travel.

    async def report_obstacle(
        self,
        obstacle: str,
        kind: str,
        x_m: float | None = None,
        y_m: float | None = None,
        *,
        ttl_s: float = OBSTACLE_TTL_S,
        frame: str = "",
        shared: bool = False,
        **fields: object,
    ) -> None:
        """Report an obstacle to the fleet, or move and renew it. Like all operations, this returns once it is stored.

        Args:
            obstacle: Its id. Ids, names and keys have up to 64 characters, without `/`, `+` and `#`.
            kind: Its class, such as `rock`.
            x_m: Its position on the map. Without x and y, pass `lat` and `lon`.
            y_m: Its position on the map.
            ttl_s: The time after which it is forgotten unless it is reported again; an hour at most.
            frame: The map's frame. The default is that of `[floor]`.
            shared: Whether the id means the same obstacle on all devices, so that their reports are one object.
            fields: Additional fields, such as `radius_m`, for subscribers and models.

        Raises:
            ValueError: An argument is invalid, or a limit is reached. Nothing has changed.
            Refused: A neighbour has been far behind for ten seconds. Nothing has changed.
            StoreFailed: The disk could not be written.
        """
        report = report_payload(
            kind, x_m, y_m, ttl_s=ttl_s, frame=frame, shared=shared, fields=fields
        )
        await self._operate("obstacle", obstacle, "report", report)

    async def remove_obstacle(self, obstacle: str) -> None:
        """Remove an obstacle that was reported to this device, or take a shared one or a target off every map."""
        await self._operate("obstacle", obstacle, "remove")

    async def dismiss(self, target: str) -> None:
        """Keep a target's class at its place from attracting any robot, until its record is removed.

        The record is in the table `dismissed-targets`, under the target's id. Robots still brake for the object.
        """
        await self._operate("obstacle", target, "dismiss")

    async def add_to_count(self, name: str, amount: int = 1) -> None:
        """Add to a fleet-wide counter; a negative amount subtracts. The total is in `Snapshot.counts`."""
        await self._operate("count", name, "add", {"amount": amount})

    async def set_count(self, name: str, total: int) -> None:
        """Give a counter this total. The latest-dated call wins, and additions that none had seen count on top."""
        await self._operate("count", name, "set", total)

    async def add_to_set(self, name: str, element: str) -> None:
        """Add a text of up to 64 characters to a fleet-wide set. The elements are in `Snapshot.sets`."""
        await self._operate("set", name, "add", element)

    async def remove_from_set(self, name: str, element: str) -> None:
        """Remove an element from a set. An addition that this device has not seen yet keeps it there."""
        await self._operate("set", name, "remove", element)

    async def put_record(
        self, table: str, key: str, record: object = None, *, ttl_s: float | None = None
    ) -> None:
        """Put a record into a fleet-wide table. The write with the later date wins.

        Args:
            table: The table's name.
            key: The record's key.
            record: Any JSON value of up to 4 KiB, usually a dictionary. The default is an empty one.
            ttl_s: The time after which the record is removed. It becomes a field of the record.
        """
        await self._operate("table", f"{table}/{key}", "put", record_payload(record, ttl_s))

    async def remove_record(self, table: str, key: str) -> None:
        """Remove a record from a table."""
        await self._operate("table", f"{table}/{key}", "remove")

    async def clear_table(self, table: str) -> None:
        """Remove all records of a table that this device has seen."""
        await self._operate("table", table, "clear")

    def records(self, table: str) -> dict[str, Any]:
        """Return the records of a table by key."""
        return self._parts.require(SharedTables).feed.of_table(table)

    async def heartbeat(self, agent: str, *, timeout_s: float = AGENT_TIMEOUT_S) -> None:
        """Report that an agent is alive. It counts as lost after `timeout_s` without a heartbeat or goodbye."""
        await self._operate("agent", agent, "heartbeat", timeout_s)

    async def goodbye(self, agent: str) -> None:
        """Report that an agent is exiting on purpose."""
        await self._operate("agent", agent, "goodbye")

    async def _operate(self, kind: str, name: str, verb: str, value: object = None) -> None:
        """Perform the operation that an MQTT client would publish on `local/flockmq/{kind}/{name}/{verb}`."""
        message = message_for(kind, name, verb, value)
        if not self._is_started and self._stopping is None:
            warn_not_started(self._name, f"the operation on {message.topic}")
        await self._parts.require(OperationsPart).perform(message)

    # Reading the fleet's messages and state.

    def messages(self, topic_filter: str, *, session: str = "") -> MessageStream:
        """Return the messages that match an MQTT topic filter; see `Node.messages`."""
        return self._streams.messages(topic_filter, session)

    async def linked(self, neighbour: str, *, timeout: float | None = None) -> None:
        """Return once there is a link to a neighbour; see `Node.linked`."""
        if not self._is_started and self._stopping is None:
            warn_not_started(self._name, f"the link to {neighbour}")
        await self._link_watch.linked(neighbour, timeout)

    @property
    def port(self) -> int:
        """The port for plain MQTT."""
        return self.node.port

    @cached_property
    def world(self) -> World:
        """The device's view of the fleet. `world.snapshot()` returns a `Snapshot`.

        From the first use on, the device gets every track report, and not only samples of distant observers.
        """
        self.node.demand.add_reader(lambda topic: topic.startswith("flock/"))
        return self._world

    @property
    def readings(self) -> NewestReadings:
        """The newest reading of each sensor in the fleet with all its fields, by (device, name)."""
        return NewestReadings(self.world.snapshot())

    def changes(self, *kinds: ChangeKind) -> ChangeStream:
        """Return a stream of `Change`s: first the current state of the fleet, then each change to it.

        Args:
            kinds: `reading`, `obstacle`, `result`, `alert`, `status`, `model`, `count`, `task`, `setting`,
                `object` or `zone`. The default is all but the last two, which may change with every scan.

        Raises:
            ValueError: There is no such kind.
        """
        return self._changes.stream(kinds)

    # Models and settings.

    def model_inputs(self) -> CurrentInputs:
        """Return what the device's model would be given now: `values` by input, and the ids of their `rows`.

        The arrays have the shapes and types of the running version. Before any version runs, all inputs of
        `[model.inputs]` are returned as flat arrays.

        Raises:
            ConfigError: device.toml has no [model.inputs].
            AgentError: A value is missing, such as the robot's pose. The message says which.
        """
        if self._config.model is None or (inference := self._inference) is None:
            raise ConfigError(f"{self._name} has no model; add [model] to device.toml")
        own = inference.own_model
        return own.inputs.read_now(own.versions.in_use)

    async def infer(
        self,
        model: str,
        values: ArrayLike,
        *,
        timeout: float = 1.0,
    ) -> Answered:
        """Run a shared model on whichever device is expected to answer soonest.

        Args:
            model: The name of a model that this device or another one shares.
            values: The model's input.
            timeout: Seconds to wait for the answer. Right after the start, allow 10: other devices are not known yet.

        Returns:
            The model's `output`, an array, and the `device` that ran the model.

        Raises:
            AgentError: There is no answer, or device.toml has neither [ask] nor [share].
        """
        shared = self._parts.find(HasFleetModels)
        if shared is None:
            raise ConfigError(f"to use {model} of other devices, add [ask] to device.toml")
        return await shared.fleet_models.infer(model, values, deadline_ms=timeout_ms(timeout))

    async def teach(self, label: str, *, seconds: float = 5.0, by: str = "") -> int:
        """Label the readings of the last few seconds. The device recognises the label from the next reading on.

        A reading belongs to one lesson, so those that have a label already are left out. If all have one, those of the
        last lesson move to the new label, and the log says so.

        Args:
            label: The label to learn.
            seconds: How far back the labelled period begins, 60 at most.
            by: Who provides the label.

        Returns:
            The number of examples that the device has learnt from.

        Raises:
            NotTaught: The model had no reading in that time, the label is invalid, or the disk is full.
            ConfigError: device.toml has no [learn].
        """
        if self._learner is None:
            raise ConfigError(NO_LEARNING)
        return (await self._learner.teach(label, seconds, by)).examples

    def setting(self, name: str, default: Any = None) -> Any:
        """Return the value of a fleet-wide setting, which operators set with `flockmq setting`.

        Args:
            name: The setting's name.
            default: The value to return if the setting is not set.
        """
        return self._world.settings.frozen().get(name, default)

    async def publish_model(self, payload: bytes) -> None:
        """Publish a signed manifest, which makes its model version the fleet's current version.

        The device must have a `[model]`, and the manifest must name that model.

        Raises:
            PublishForbidden: The manifest has no valid signature of an operator.
        """
        site, model = self._config.site, self._config.model
        topic = "" if model is None else topic_names.model_topic(site=site, name=model.name)
        await self.node.publish(topic, payload)

    # Objects that only Python programs use are created lazily, which saves `flockmq run` 0.2 MB.

    @cached_property
    def _streams(self) -> MessageStreams:
        from flockmq_agent.core.program_api.streams import MessageStreams  # noqa: PLC0415 - only Python programs need it

        return self._close_with_device(MessageStreams(self.node))

    @cached_property
    def _link_watch(self) -> LinkWatch:
        from flockmq_agent.core.program_api.link_watch import LinkWatch  # noqa: PLC0415 - only Python programs need it

        return self._close_with_device(LinkWatch(self.node))

    @cached_property
    def _changes(self) -> WorldChanges:
        from flockmq_agent.world.changes import WorldChanges  # noqa: PLC0415 - only Python programs need it

        return self._close_with_device(
            WorldChanges(
                self._world,
                partial(self.node.subscribe, prefixes=self._parts.prefixes, takes_previews=True),
            )
        )

    def _close_with_device(self, resource: Closable) -> Closable:
        """Have `stop` close a resource, so that no program waits on it for ever. After `stop`, close it at once."""
        if self._stopping is None:
            self._close_on_stop.append(resource.close)
        else:
            resource.close()
        return resource

    @property
    def _inference(self) -> InferencePart | None:
        if not has_inference(self._context):
            return None
        from flockmq_agent.inference.part import InferencePart  # noqa: PLC0415 - other devices lack this part

        return self._parts.require(InferencePart)

    @property
    def _learner(self) -> LearnsLabels | None:
        inference = self._inference if self._context.config.learning else None
        return inference.own_model.publisher.learner if inference is not None else None

    def _current_values(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return the messages that a new subscriber receives in addition to retained values."""
        self._world.expire_until(now_ns := time.monotonic_ns())
        return [
            # Lets Home Assistant learn, for example, a door's state after it restarts.
            *self._world.newest(topic_filter, now_ns),
            *current_values(self._world.snapshot(), topic_filter, now_ns),
            *earlier_messages(self._world, topic_filter, now_ns),
            *self._parts.current(topic_filter),
        ]
