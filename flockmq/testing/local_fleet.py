"""`LocalFleet`: a fleet in one process, with the real broker, mesh and store but in-memory links (`network.py`).

A kill removes the device from the network and copies its state folder, in one step of the event loop. The device is
then stopped in isolation, and the copy replaces its folder. A restart therefore finds what `kill -9` would have left.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import shutil
import tempfile
import warnings
from dataclasses import dataclass, field
from itertools import combinations, permutations
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec.structs import replace

from flockmq.node import Node
from flockmq.testing.network import LATENCY_S, Network
from flockmq.testing.virtual_time import VirtualLoop
from flockmq.testing.waiting import until
from flockmq_agent.contract.catch_up import CATCHING_UP
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.local_topics import CATCH_UP_TOPIC
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.config.device_config import Config, DiscoveryConfig, TopologyConfig, load
from flockmq_agent.core.config.short_forms import is_camera
from flockmq_agent.core.program_api.arguments import check_name
from flockmq_broker.api.errors import NotStarted, StoreFailed
from flockmq_broker.api.node import LINKS_MAX, START, Durability
from flockmq_broker.api.runtime import Startable, cancel_and_wait, get_logger, start_task

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence

    from flockmq.cli.apps.demo.starter import Starter
    from flockmq.device import Device
    from flockmq.models.publishing.node_access import NodeAccess
    from flockmq_agent.core.config.tables.sensors import SensorConfig
    from flockmq_agent.core.interfaces.sensor import Sensor
    from flockmq_agent.core.program_api.messages import Will
    from flockmq_broker.api.node import NodeProgress
    from flockmq_broker.api.node import node as broker_node

__all__ = ["LocalFleet"]

logger = get_logger(__name__)

REDIAL_S: Final = 0.4
"""Interval at which closed links are redialled, as on a real device (`flockmq_broker/server/links/dialler.py`)."""
COPIES_MAX: Final = 1_000
"""Maximum attempts to copy a state folder. A checkpoint, which changes the folder, lasts for only a few attempts."""


class _Node(Node):
    """A node that does not sync the disk."""

    _DURABILITY = Durability.PROCESS


@dataclass
class _Member:
    """A device of the fleet, across its restarts."""

    create: Callable[[], Node | Device]
    programs: list[Callable[[Any], Coroutine[Any, Any, object]]] = field(default_factory=list)
    running: Node | Device | None = None
    tasks: list[asyncio.Task[None]] = field(default_factory=list)


class LocalFleet(Startable):
    """Nodes and devices in this process, linked with each other, for tests.

    Use it as `async with`, which returns once the nodes have converged (see `agreed`). `fleet["robot-a"]` is a `Node`,
    and MQTT clients can connect to its `port`. Each node has a temporary state folder, which `restart` finds as `kill
    -9` would leave it.

    A robot, which is a device with a swarm folder or a `[[command]]`, moves only after a `go`. The fleet sends one
    whenever a robot waits after its start, even if it is cut off, but never while a stop is in force.

    Args:
        names: The names of the initial nodes.
        links: The pairs of devices that are neighbours, including devices that are added later; None links all pairs.
        site: The site of the nodes.
        sends_go: If false, robots wait for the test's own `go`, as they do on boards.

    Raises:
        ConfigError: A name is invalid or occurs twice.
    """

    def __init__(
        self,
        *names: str,
        links: Iterable[tuple[str, str]] | None = None,
        site: str = "home",
        sends_go: bool = True,
    ) -> None:
        self._links = None if links is None else [_pair(link) for link in links]
        self._site = site
        self._members: dict[str, _Member] = {}
        self._network = Network()
        self._folder: Path | None = None
        """The parent of all state folders while the fleet runs."""
        self._linking: asyncio.Task[None] | None = None
        self._sends_go = sends_go
        self._starter: Starter | None = None
        """None until the fleet has a robot."""
        self._starting: list[asyncio.Task[None]] = []
        self._failure: Exception | None = None
        """The first exception that a program raised."""
        for name in names:
            self._add_node(name, None)

    def __getitem__(self, name: str) -> Node:
        node = self._running(name)
        if not isinstance(node, Node):
            raise ConfigError(f"{name} is a device, not a node; write fleet.device({name!r})")
        return node

    async def start(self) -> None:
        """Start the nodes, and return once they have converged. Idempotent."""
        if self._linking is not None:
            return
        self._folder = Path(tempfile.mkdtemp(prefix="flockmq-"))
        self._linking = start_task(self._keep_linking(), "links of the fleet")
        for name, member in self._members.items():
            await self._boot(name, member)
        await self.agreed()

    async def stop(self) -> None:
        """End the programs and devices, and delete their state. Raises the first exception of a program, if any."""
        if self._linking is None or self._folder is None:
            return
        folder, self._folder = self._folder, None
        programs = (task for member in self._members.values() for task in member.tasks)
        await _cancel([self._linking, *self._starting, *programs])
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(shutil.rmtree, folder)
            for member in self._members.values():
                if member.running is not None:
                    stack.push_async_callback(member.running.stop)
        if self._failure is not None:
            raise self._failure

    async def add(self, name: str, *, will: Will | None = None) -> Node:
        """Start one more node, and return it once the fleet has converged.

        Args:
            name: The node's id.
            will: See `Node`.
        """
        self._check_runs()
        await self._join(name, self._add_node(name, will))
        return self[name]

    async def add_device(
        self, config: Config | Mapping[str, Any] | str | Path, *, sensor: Sensor | None = None
    ) -> Device:
        """Start a whole device, and return it once the fleet has converged.

        Args:
            config: As for `Device`. The fleet chooses the state folder and port, and drops all keys that reach
                other machines' brokers: identity, neighbours, discovery, hubs and bridges. A device that thus loses its
                identity accepts unsigned models, and moves a public dashboard to a free port of 127.0.0.1. Of
                `[topology]`, `wireless` applies. The fleet's `links` replace its other keys, with a warning if it was
                given none.
            sensor: As for `Device`.
        """
        from flockmq.device import Device  # noqa: PLC0415 - the import is slow, and many tests need only nodes

        self._check_runs()
        loaded_config = config if isinstance(config, Config) else load(config)
        loop = asyncio.get_running_loop()
        if loaded_config.model is not None and isinstance(loop, VirtualLoop):
            from flockmq.testing.inline_worker import inline_workers  # noqa: PLC0415 - it imports numpy

            loop.patches.enter_context(inline_workers())
        name = loaded_config.device
        local = _local(loaded_config, self._state(name))
        if local.topology != loaded_config.topology and self._links is None:
            _warn_of_replaced_topology(name)
        if local.is_robot and self._sends_go and self._starter is None:
            self._add_starter()

        def create() -> Device:
            device = Device(local, sensor=sensor)
            self._equip(device, loaded_config)
            return device

        await self._join(name, self._add(name, create))
        return self.device(name)

    def device(self, name: str) -> Device:
        """Return a device that was added with `add_device`. As with nodes, a restart creates a new object."""
        device = self._running(name)
        if isinstance(device, Node):
            raise ConfigError(f"{name} is a node, not a device; write fleet[{name!r}]")
        return device

    def run(self, name: str, program: Callable[[Any], Coroutine[Any, Any, object]]) -> None:
        """Run a program on a node or device. The program is killed and restarted together with it.

        Args:
            name: The name of the node or device.
            program: An async function that receives the `Node` or `Device`. An exception in it is re-raised at the end
                of the fleet's `async with` block.
        """
        if asyncio.iscoroutine(argument := cast("object", program)):
            argument.close()
            raise TypeError("pass the function itself, so that it can start again: run(name, work)")
        running, member = self._running(name), self._members[name]
        member.programs.append(program)
        member.tasks.append(start_task(self._watch(program, running), f"a program on {name}"))

    async def kill(self, name: str) -> None:
        """Kill a node or device and its programs as `kill -9` does. After `cut`, others see this as a power cut."""
        running, member = self._running(name), self._members[name]
        state = self._state(name)
        left = state.with_suffix(".left")
        self._network.remove(name)
        _copy_consistently(state, left)
        tasks, member.tasks, member.running = member.tasks, [], None
        await _cancel(tasks)
        await running.stop()
        shutil.rmtree(state)
        left.rename(state)

    async def restart(self, name: str) -> None:
        """Restart a node or device with its state and programs, and return once the fleet has converged.

        If it is still running, it is killed first.
        """
        if self._member(name).running is not None:
            await self.kill(name)
        await self._boot(name, self._members[name])
        await self._settle()

    def cut(self, *names: str) -> None:
        """Silently partition these devices from all others, as a lost radio does. They still reach each other."""
        if not names:
            raise TypeError("specify the devices to cut off")
        for name in names:
            self._member(name)
        partitions = self._network.partitions
        partitions.update(dict.fromkeys(names, max(partitions.values(), default=0) + 1))

    async def heal(self) -> None:
        """End all partitions, and return once the fleet has converged."""
        self._network.partitions.clear()
        await self.agreed()

    async def agreed(self) -> None:
        """Wait for convergence: all devices that reach each other are linked and have the same retained values.

        By then, every earlier message at QoS 1 or 2 has arrived at each device, and programs have had a chance to run.

        Raises:
            AssertionError: The fleet has not converged within a minute.
        """
        self._check_runs()
        self._network.connect(self._pairs())
        await asyncio.sleep(2 * LATENCY_S)  # let turns end and programs start
        goals = {name: node.replication.progress() for name, node in self._network.nodes.items()}

        def has_agreed() -> bool:
            pairs = self._pairs()
            self._network.connect(pairs)
            now = {name: node.replication.progress() for name, node in self._network.nodes.items()}
            return all(
                other in now[one].neighbours and one in now[other].neighbours
                for one, other in pairs
            ) and all(
                _has_all(now[name], now[other], goals.get(other))
                for group in _groups(pairs)
                for name, other in permutations(group, 2)
            )

        await until(has_agreed, "a fleet whose devices are linked and have the same messages")
        await until(self._has_caught_up, "a fleet whose devices have caught up")
        await asyncio.sleep(2 * LATENCY_S)

    def _equip(self, device: Device, config: Config) -> None:
        """Prepare a device before each start. `config` still has the keys that the fleet has dropped."""

    def _has_caught_up(self) -> bool:
        """Return whether no linked device says that it is catching up."""
        linked = {name for pair in self._pairs() for name in pair}
        entries = (
            self._network.nodes[name].ingress.retained_entry(CATCH_UP_TOPIC) for name in linked
        )
        return all(json.loads(entry.payload)["state"] != CATCHING_UP for entry in entries if entry)

    def _add_node(self, name: str, will: Will | None) -> _Member:
        site = self._site
        return self._add(
            name, lambda: _Node(name, port=0, state=self._state(name), site=site, will=will)
        )

    def _add(self, name: str, create: Callable[[], Node | Device]) -> _Member:
        check_name(name)
        if name in self._members:
            raise ConfigError(
                f"the fleet already has a member named {name}; `restart` starts it again"
            )
        if self._links is None and len(self._members) > LINKS_MAX:
            raise ConfigError(f"a device has at most {LINKS_MAX} neighbours; pass links=")
        member = self._members[name] = _Member(create)
        return member

    async def _join(self, name: str, member: _Member) -> None:
        try:
            await self._boot(name, member)
        except BaseException:
            if member.running is None:
                del self._members[name]  # the test may correct the error and retry
            raise
        await self._settle()

    async def _settle(self) -> None:
        """Wait until the fleet has converged after a start, and each robot has its `go`."""
        await self.agreed()
        if (starter := self._starter) is not None and starter.is_due:
            await until(lambda: not starter.is_due, "a fleet whose robots have their `go`")
            await self.agreed()

    def _add_starter(self) -> None:
        from flockmq.cli.apps.demo.starter import Starter  # noqa: PLC0415 - most fleets have no robot

        self._starter = Starter()
        self._starting.append(start_task(self._starter.run(), "the fleet's starter"))
        for name, member in self._members.items():
            self._show_to_starter(name, member)

    def _show_to_starter(self, name: str, member: _Member) -> None:
        if self._starter is None or member.running is None or isinstance(member.running, Node):
            return
        following = self._starter.follow(name, self._access(name))
        member.tasks.append(start_task(following, f"the starter at {name}"))

    def _access(self, name: str) -> NodeAccess:
        """Return an operator's access to a running device."""
        from flockmq.models.publishing.node_access import NodeAccess  # noqa: PLC0415 - most fleets have no robot

        device = self.device(name)
        return NodeAccess(device.node, None, device._current_values)  # noqa: SLF001 - only a device's own code needs them otherwise

    async def _boot(self, name: str, member: _Member) -> None:
        running = member.running = member.create()
        if isinstance(running, Node):
            self._network.nodes[name] = cast("broker_node.BrokerNode", running)
        else:
            self._network.nodes[name] = running.node
            await self.agreed()  # so that the others get its first readings
        await running.start()
        member.tasks = [
            start_task(self._watch(program, running), f"a program on {name}")
            for program in member.programs
        ]
        self._show_to_starter(name, member)

    async def _watch(
        self, program: Callable[[Any], Coroutine[Any, Any, object]], running: Node | Device
    ) -> None:
        try:
            await program(running)
        except Exception as error:
            self._failure = self._failure or error
            raise

    async def _keep_linking(self) -> None:
        while True:
            await asyncio.sleep(REDIAL_S)
            self._network.connect(self._pairs())

    def _pairs(self) -> list[tuple[str, str]]:
        """Return the pairs of neighbours that are running and reach each other."""
        network = self._network
        pairs = combinations(self._members, 2) if self._links is None else self._links
        return [
            pair for pair in pairs if {*pair} <= network.nodes.keys() and network.reaches(*pair)
        ]

    def _state(self, name: str) -> Path:
        assert self._folder is not None, "the fleet runs"
        return self._folder / name

    def _check_runs(self) -> None:
        if self._folder is None:
            raise NotStarted("the fleet is not running; use it within `async with`")

    def _member(self, name: str) -> _Member:
        self._check_runs()
        if name not in self._members:
            raise ConfigError(f"the fleet has no {name!r}; it has: {', '.join(self._members)}")
        return self._members[name]

    def _running(self, name: str) -> Node | Device:
        running = self._member(name).running
        if running is None:
            raise ConfigError(f"{name} was killed; `restart` starts it again")
        return running


def _pair(link: Sequence[str]) -> tuple[str, str]:
    if isinstance(link, str) or len(link) != 2 or link[0] == link[1]:
        raise ConfigError(f'links has {link!r}; write two devices for each link: [("a", "b")]')
    return link[0], link[1]


def _warn_of_replaced_topology(name: str) -> None:
    """Warn the caller of `add_device`. A log line would not do, since pytest hides the log of a test that passes."""
    text = (
        f"{name}: a test fleet replaces kind, near and far in [topology]; it links all devices with each other, or the "
        "pairs in LocalFleet(links=...)"
    )
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=3)
    except RuntimeWarning:  # the test turns warnings into errors
        logger.warning(text)


def _local(config: Config, state: Path) -> Config:
    """Return a configuration whose broker has only the fleet's links."""
    if config.tls is not None:
        config = _without_identity(config)
    return replace(
        config,
        state=str(state),
        broker=replace(config.broker, host="127.0.0.1", port=0, websocket_port=None),
        store=replace(config.store, durability="process"),
        topology=TopologyConfig(wireless=config.topology.wireless),
        discovery=DiscoveryConfig(),
        neighbour=(),
        hub=(),
        bridge=(),
        amqtt=None,
    )


def _without_identity(config: Config) -> Config:
    """Return a configuration without `[tls]`, and without the settings that need it."""
    http, sensor = config.http, config.sensor
    if http is not None and not is_loopback(http.host):
        http = replace(http, host="127.0.0.1", port=0, grpc_port=http.grpc_port and 0)
    return replace(
        config,
        tls=None,
        http=http and replace(http, operator=None),
        model=config.model and replace(config.model, unsigned=True),
        share=config.share and replace(config.share, unsigned=True),
        sensor=tuple(map(_accepting_unsigned, sensor))
        if isinstance(sensor, tuple)
        else sensor and _accepting_unsigned(sensor),
    )


def _accepting_unsigned(sensor: SensorConfig) -> SensorConfig:
    """Return a sensor that accepts unsigned versions of its detector, if it is a camera with one."""
    if not is_camera(sensor) or "detector" not in sensor.options:
        return sensor
    return replace(sensor, options=sensor.options | {"unsigned": True})


def _groups(pairs: Iterable[tuple[str, str]]) -> list[set[str]]:
    """Return the sets of devices that these links connect."""
    groups: list[set[str]] = []
    for pair in pairs:
        joined = {*pair}.union(*(group for group in groups if not group.isdisjoint(pair)))
        groups = [joined, *(group for group in groups if group.isdisjoint(pair))]
    return groups


def _has_all(own: NodeProgress, other: NodeProgress, earlier: NodeProgress | None) -> bool:
    """Return whether a device has another device's retained values, and the messages that the other had `earlier`."""
    return (
        own.retained == other.retained
        and not own.awaits_tick
        and all(
            own.positions.get(stream, START) >= position
            for stream, position in (earlier.positions.items() if earlier else ())
        )
    )


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    await cancel_and_wait(*(task for task in tasks if task is not asyncio.current_task()))


def _copy_consistently(folder: Path, to: Path) -> None:
    """Copy a folder consistently, retrying if one of the device's threads changed it meanwhile.

    The copy blocks the event loop, so the device starts no further writes.
    """
    for _ in range(COPIES_MAX):
        with contextlib.suppress(FileNotFoundError, shutil.Error):
            before = _listing(folder)
            shutil.copytree(folder, to)
            if _listing(folder) == before:
                return
        shutil.rmtree(to, ignore_errors=True)
    raise StoreFailed(
        f"{folder} cannot be copied; is its disk full, or does a thread keep writing?"
    )


def _listing(folder: Path) -> dict[Path, tuple[int, int]]:
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in folder.rglob("*")}
