"""`LocalSwarm`: a `LocalFleet` that runs a swarm's folder, with its real agent, settings and model."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from flockmq.cli.apps.demo.fleet.operated_fleet import run_flockmq
from flockmq.cli.apps.demo.ports import HOST
from flockmq.cli.apps.demo.process import write_line
from flockmq.cli.apps.swarm.agents import AgentExitedError, AgentProcess, run_simulator
from flockmq.cli.apps.swarm.folder import SwarmFolder, control_warning
from flockmq.cli.apps.swarm.pretending import pretending
from flockmq.cli.apps.swarm.shared_simulator import SCRIPT, SharedSimulator
from flockmq.testing.conditions import check_conditions
from flockmq.testing.datagrams import MemoryTransport
from flockmq.testing.local_fleet import LocalFleet
from flockmq.testing.lockstep import lockstep_threads
from flockmq.testing.virtual_publishing import publish_in_process
from flockmq.testing.virtual_time import VirtualLoop
from flockmq.testing.waiting import DEADLINE_S, until
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.operating_system import require_linux
from flockmq_agent.core.config.device_config import BrokerConfig
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import cancel_and_wait, start_task

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from flockmq.cli.apps.swarm.models import Version
    from flockmq.device import Device
    from flockmq.testing.virtual_agents import VirtualAgents
    from flockmq_agent.core.config.device_config import Config

__all__ = ["LocalSwarm"]


class LocalSwarm(LocalFleet):
    """A `LocalFleet` of the rovers in a swarm folder, for tests.

    Each device is configured by `rover.toml`, without its dashboard and logins. Its `agent.py` is stopped and restarted
    together with it, and its output is printed. An agent that crashes fails the test. The rovers have no model until
    `publish_model` is called. While the swarm runs, `FLOCKMQ_PRETEND` is 1 in the environment, so that motors are
    simulated and cameras play their videos. If the folder has a `shared_simulator.py`, it runs from the start to the
    end, whichever rovers are killed or cut off. As on boards, the rovers exchange poses and tracks as datagrams.

    With `asyncio.run`, the agents, the simulator and the models have processes of their own, as on boards. With
    `flockmq.testing.run`, they run in this process on virtual time, so a test is quick and repeatable.

    Args:
        folder: The folder, as `flockmq swarm new` creates it.
        devices: The number of rovers; by default those of the folder's Compose file, which also has their names.
        sends_go: As for `LocalFleet`.
        delay_s: The time that a packet takes between two rovers, or the shortest and the longest time.
        loss: The share of packets that are lost. Links send them again, as TCP does, but datagrams are gone.

    Raises:
        ConfigError: An argument is invalid, a file of the folder is missing or broken, or the folder cannot run on
            virtual time.
    """

    def __init__(
        self,
        folder: str | Path,
        *,
        devices: int | None = None,
        sends_go: bool = True,
        delay_s: float | tuple[float, float] = 0,
        loss: float = 0,
    ) -> None:
        require_linux("running a swarm on this machine")
        self._conditions = check_conditions(delay_s, loss)
        self._swarm = SwarmFolder(folder)
        self._agent = self._swarm.agent()
        rovers = self._swarm.rovers(devices)
        with pretending:
            self._configs = {rover: self._swarm.config(rover) for rover in rovers}
        self._environment = contextlib.AsyncExitStack()
        self._simulator = SharedSimulator(self._swarm.path)
        config = self._configs[self.names[0]]
        self._models = self._swarm.models()
        self._published: set[str] = set()
        self._virtual: VirtualAgents | None = None
        """None in real time."""
        super().__init__(site=config.site, sends_go=sends_go)

    @property
    def names(self) -> tuple[str, ...]:
        """The rovers' names, such as `r1` and `r2`."""
        return tuple(self._configs)

    @property
    def simulator(self) -> Any:
        """What `create_simulator` of the folder's `shared_simulator.py` has returned. It needs virtual time."""
        if self._virtual is None or self._virtual.simulator is None:
            raise ConfigError(
                f"only a folder with {SCRIPT} that runs with flockmq.testing.run has its simulator in this process"
            )
        return self._virtual.simulator

    async def start(self) -> None:
        """Start the devices and their agents. Idempotent."""
        if self._linking is not None:
            return
        loop = asyncio.get_running_loop()
        if isinstance(loop, VirtualLoop):
            if warning := control_warning(self._swarm.path):
                raise ConfigError(f"virtual time needs the supplied rover_control, but {warning}")
            from flockmq.testing.virtual_agents import VirtualAgents, check_sensors  # noqa: PLC0415 - a folder's own rover_control.py may hide the package

            check_sensors(self._configs[self.names[0]])
            loop.patches.enter_context(lockstep_threads())
            directory = self._environment.enter_context(temporary_folder())
            self._virtual = VirtualAgents(self._swarm.path, directory, loop.seed, _show)
        self._environment.enter_context(pretending)
        self._network.impair(self._conditions)
        await super().start()
        if self._simulator.exists:
            simulating = start_task(self._run_simulator(), "the shared simulator")
            self._environment.push_async_callback(cancel_and_wait, simulating)
        for warning in self._models.misnamed():
            write_line(f"Warning: {warning}")
        for rover, config in self._configs.items():
            model = config.model and replace(config.model, unsigned=True)
            share = config.share and replace(config.share, unsigned=True)
            broker = BrokerConfig(not_readings=config.broker.not_readings)
            await self.add_device(
                replace(config, model=model, share=share, broker=broker, http=None, users=None)
            )
            self.run(rover, partial(self._run_agent, rover))
        await self.agreed()
        if self._failure is not None:
            raise self._failure

    async def stop(self) -> None:
        """End the agents and devices, and delete their state. Raises the error of an agent that has crashed."""
        async with self._environment:
            await super().stop()

    async def publish_model(self, version: str | int) -> None:
        """Pack a version with the folder's test cases, publish it at the first running rover, and wait until it runs.

        A version of `[model]` brings along the lowest version of each other model that the rovers need and do not have
        yet, such as a camera's detector. Rovers that are killed or cut off are not waited for.

        Args:
            version: A file's name without its suffix, such as "detect-2". For `[model]`, 2 will do.

        Raises:
            FlockmqError: The file is missing, the version fails a test case, or a device rejects it.
        """
        self._check_runs()
        models = self._models
        wanted = models.find(str(version))
        for model in models.on_rovers if wanted.model == models.main else ():
            if model == models.main or model in self._published:
                continue
            try:
                await self._publish(models.lowest(model), is_first=True)
            except FlockmqError as error:
                if model in models.required:
                    raise
                write_line(f"Warning: {model} is not published: {error}")
        await self._publish(wanted)

    async def wait_for(
        self,
        name: str,
        topic: str,
        condition: Callable[[Any], object] | None = None,
        *,
        timeout: float = DEADLINE_S,
    ) -> Any:
        """Wait for a JSON message at a rover, and return its value. The topic's current value counts too.

        Args:
            name: The rover at which the message must arrive.
            topic: A topic or filter, such as `flock/v1/+/inference/r2/drive`.
            condition: Says whether a value is the awaited one. By default, any value is.
            timeout: Seconds to wait.

        Raises:
            AssertionError: No such message arrived in time. The error quotes the last one.
            FlockmqError: An agent has crashed.
        """
        last_message = "none has come"

        async def receive() -> Any:
            nonlocal last_message
            async with self.device(name).messages(topic) as messages:
                async for message in messages:
                    if not message.payload:  # a retained value was deleted
                        continue
                    value = message.json()
                    if condition is None or condition(value):
                        return value
                    last_message = f"the last one was {value}"
            raise AssertionError(f"{name} has stopped while the test waited for {topic}")

        receiving = asyncio.create_task(receive())
        try:
            with contextlib.suppress(AssertionError):
                await until(lambda: receiving.done() or self._failure, timeout=timeout)
            if receiving.done():
                return receiving.result()
            raise self._failure or AssertionError(
                f"timed out after {timeout} s waiting for a message on {topic} at {name}; {last_message}"
            )
        finally:
            receiving.cancel()

    def _equip(self, device: Device, config: Config) -> None:
        """Give a device the datagrams that its identity would give it on a board."""
        is_padded = config.tls is not None and config.tls.steady_kbit_s is not None
        device.node.datagrams.transport = MemoryTransport(
            self._network, device.node, is_padded=is_padded
        )

    async def _publish(self, version: Version, *, is_first: bool = False) -> None:
        running = [rover for rover in self.names if rover in self._network.nodes]
        first = (running or self.names)[0]
        reached = sum(self._network.reaches(first, rover) for rover in running)
        awaited = reached if version.model in self._models.on_rovers else 0
        if self._virtual is not None:
            warnings = await publish_in_process(self._models, version, self._access(first), awaited)
        else:
            warnings = await run_flockmq(
                "swarm", "publish", str(self._swarm.path), version.stem, *["--first"] * is_first,
                "--host", HOST, "--port", str(self.device(first).port),
                "--wait-for", str(awaited), "--within", str(DEADLINE_S),
            )  # fmt: skip
        misnamed = self._models.misnamed()  # `start` has named these
        for warning in warnings:
            if warning not in misnamed:
                write_line(f"Warning: {warning}")
        self._published.add(version.model)

    async def _run_simulator(self) -> None:
        try:
            if self._virtual is not None:
                await self._virtual.run_simulator()
            with temporary_folder() as directory:
                ending = await run_simulator(self._simulator, directory, _show)
            self._failure = self._failure or AgentExitedError(ending.sentence)
        except FlockmqError as error:
            self._failure = self._failure or error

    async def _run_agent(self, rover: str, device: Device) -> None:
        if self._virtual is not None:
            await self._virtual.run_agent_at(rover, device.port)
        directory = self._state(rover).parent
        process = AgentProcess(
            self._agent, rover, device.port, directory, _show, self._simulator.environment
        )
        try:
            ending = await process.wait()
        finally:
            await process.stop()
        if ending.status:
            raise AgentExitedError(ending.sentence)


def _show(rover: str, line: str) -> None:
    write_line(f"{rover} | {line}")
