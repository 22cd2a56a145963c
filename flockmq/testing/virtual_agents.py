"""Runs the agent and the simulator of a swarm's folder in this process, on virtual time.

Each agent is a lockstep program (`lockstep.py`) with the real `rover_control`. As in a process of its own, it imports
the folder's modules anew, and the folder is its working directory.
"""

from __future__ import annotations

import asyncio
import importlib
import io
import os
import re
import sys
import tempfile
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import rover_control
from flockmq.cli.apps.swarm.agents import AgentExitedError
from flockmq.cli.apps.swarm.shared_simulator import NAME, SCRIPT
from flockmq.testing.lockstep import Program, Scheduler, current_thread
from flockmq.testing.virtual_time import VirtualLoop, clocks_of
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.short_forms import is_camera
from rover_control.agent import accepts
from rover_control.connection import Address, Connection
from rover_control.hardware import build_hardware, hardware_class
from rover_control.runner import Runner, check_agent_class, describe_error

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.core.config.device_config import Config
    from rover_control.runner import DeviceConnection

__all__ = ["VirtualAgents", "check_sensors"]

_REAL_CLOCK: Final = re.compile(rb"^[^#\n]*\bdatetime\.(utc)?now\(", re.MULTILINE)
"""Finds the one common way to read a clock that cannot be replaced."""
_NEEDS_AGENT: Final = (
    "it must pass a class that derives from `Agent` to `rover_control.run`; an agent with its own MQTT client needs "
    "real time"
)
_NEEDS_SIMULATOR: Final = (
    f"{SCRIPT} needs a function `create_simulator(seed)` that returns an object; flockmq passes that to "
    "`Rover(name, simulator)` of hardware.py, which then calls it directly"
)


class VirtualAgents:
    """The programs of one swarm. Create it in the event loop, and use it within `lockstep_threads`.

    Args:
        folder: The swarm's folder.
        temporary: The programs' folder for temporary files.
        seed: That of the simulator.
        show: Takes the name of a program, and a line that it has printed.

    Attributes:
        simulator: What `create_simulator` of the folder's shared simulator has returned; None if there is none.
        hardware: By rover, the instance of `Rover` that its agent has used last.
    """

    def __init__(
        self, folder: Path, temporary: Path, seed: int, show: Callable[[str, str], None]
    ) -> None:
        self._folder, self._temporary, self._seed, self._show = folder, temporary, seed, show
        self._scheduler = Scheduler()
        assert isinstance(self._scheduler.loop, VirtualLoop)
        self._clocks = clocks = clocks_of([self._scheduler.loop])
        clocks |= {"perf_counter": clocks["monotonic"], "perf_counter_ns": clocks["monotonic_ns"]}
        self._modules = [file.stem for file in folder.glob("*.py") if file.stem != "rover_control"]
        self._may_start = asyncio.Event()
        self.has_simulator = (folder / SCRIPT).is_file()
        if not self.has_simulator:
            self._may_start.set()
        self.simulator: Any = None
        self.hardware: dict[str, Any] = {}

    async def run_simulator(self) -> NoReturn:
        """Create the folder's shared simulator, and keep its threads running until cancelled.

        Raises:
            ConfigError: It cannot run on virtual time.
            AgentExitedError: It has crashed.
        """

        def create() -> None:
            if not re.search(rb"\bcreate_simulator\b", (self._folder / SCRIPT).read_bytes()):
                raise ConfigError(_NEEDS_SIMULATOR)  # its import might start a server
            module = importlib.import_module(Path(SCRIPT).stem)
            self._bind_clocks()
            if accepts(getattr(module, "create_simulator", lambda: None), self._seed):
                self.simulator = module.create_simulator(self._seed)
            if self.simulator is None:
                raise ConfigError(_NEEDS_SIMULATOR)
            self._scheduler.call(self._may_start.set)

        await self._run(NAME, "the simulator", create, _refuse)

    async def run_agent(
        self,
        rover: str,
        connect: Callable[[], DeviceConnection],
        on_ready: Callable[[], None] = lambda: None,
    ) -> NoReturn:
        """Run a rover's agent until cancelled. Raises as `run_simulator`.

        Both functions are called in the agent's thread, `on_ready` just before the agent's steps begin.
        """

        def main() -> None:
            code = compile(file.read_bytes(), file, "exec", dont_inherit=True)
            exec(code, {"__name__": "__main__", "__file__": str(file)})  # noqa: S102 - the user's own program
            raise ConfigError(_NEEDS_AGENT)

        def run(agent: type[rover_control.Agent], **_login: object) -> None:
            check_agent_class(agent)
            hardware = hardware_class()
            self._bind_clocks()
            arguments = (rover,) if self.simulator is None else (rover, self.simulator)
            if self.simulator is not None and not accepts(hardware, *arguments):
                raise ConfigError(
                    "`Rover` of hardware.py must take the simulator: `def __init__(self, name, simulator=None)`"
                )
            self.hardware[rover] = build_hardware(hardware, *arguments)
            runner = Runner(agent, self.hardware[rover], connect)
            on_ready()
            runner.run_unsupervised()

        file = self._folder / "agent.py"
        await self._may_start.wait()
        await self._run(rover, f"the agent of {rover}", main, run)

    async def run_agent_at(self, rover: str, port: int) -> NoReturn:
        """Run a rover's agent as a client of a device in this process."""
        await self.run_agent(rover, partial(_connect_to_port, rover, port))

    async def _run(
        self, name: str, what: str, main: Callable[[], None], run: Callable[..., None]
    ) -> NoReturn:
        (temporary := self._temporary / f"{name}.tmp").mkdir(exist_ok=True)
        attributes = [
            (sys, "path", [str(self._folder), *sys.path]),
            (sys, "stdout", _Lines(self._scheduler, partial(self._show, name))),
            (sys, "argv", [SCRIPT] if name == NAME else ["agent.py", name]),
            (sys, "dont_write_bytecode", True),
            (tempfile, "tempdir", str(temporary)),
            (rover_control, "run", run),
            (rover_control, "Control", _refuse),
        ]
        surroundings = _Surroundings(self._folder, self._modules, attributes)
        program = Program(self._scheduler, lambda: surroundings, (rover_control.StoppedError,))
        try:
            program.start_thread(main)
            error = await program.failure
        finally:
            program.kill()
        if isinstance(error, ConfigError):
            raise ConfigError(f"{what} cannot run on virtual time: {error}") from error
        raise AgentExitedError(f"{what} exited because of {describe_error(error)}") from error

    def _bind_clocks(self) -> None:
        """Keep the running program's modules on this swarm's time, also for a caller that is on real time.

        Raises:
            ConfigError: A module reads a clock that cannot be replaced.
        """
        for name in self._modules:
            file, module = self._folder / f"{name}.py", sys.modules.get(name)
            if (module or name == "agent") and _REAL_CLOCK.search(file.read_bytes()):
                raise ConfigError(
                    f"{file.name} reads real time from `datetime`; use time.monotonic() or time.time()"
                )
            bound = {id(getattr(time, key)): clock for key, clock in self._clocks.items()}
            bound[id(time)] = _Time(self._clocks)
            variables = vars(module) if module else {}
            variables |= {key: bound[id(one)] for key, one in variables.items() if id(one) in bound}


def check_sensors(config: Config) -> None:
    """Raise `ConfigError` if a rover has a sensor that needs real time."""
    if any(map(is_camera, config.sensors)):
        raise ConfigError(
            "the camera in rover.toml plays its video in real time; run this folder with asyncio.run, or let the agent "
            "report simulated detections with `report.scan`"
        )


def _connect_to_port(rover: str, port: int) -> Connection:
    thread = current_thread()
    assert thread is not None
    return thread.call_in_loop(partial(_LockstepConnection, Address(rover, str(port))))


class _LockstepConnection(Connection):
    def _wait(self, timeout_s: float) -> int:
        thread = current_thread()
        assert thread is not None
        scheduler, descriptor = thread.program.scheduler, self._selector.fileno()
        scheduler.call(partial(scheduler.loop.add_reader, descriptor, thread.wake))
        try:
            thread.wait(timeout_s)
        finally:
            scheduler.call(partial(scheduler.loop.remove_reader, descriptor))
        return super()._wait(0)


class _Surroundings:
    """What a process has to itself. As a context manager, it swaps that with the present process's own."""

    def __init__(
        self, directory: Path, modules: list[str], attributes: list[tuple[Any, str, Any]]
    ) -> None:
        self._modules: dict[str, Any] = dict.fromkeys(modules)
        self._directory, self._attributes = str(directory), attributes

    def _swap(self, *_: object) -> None:
        for name, module in self._modules.items():
            self._modules[name] = sys.modules.pop(name, None)
            if module is not None:
                sys.modules[name] = module
        for at, (owner, name, value) in enumerate(self._attributes):
            self._attributes[at] = owner, name, getattr(owner, name)
            setattr(owner, name, value)
        with suppress(FileNotFoundError):  # the folder may be deleted before its programs end
            present = os.getcwd()  # noqa: PTH109 - pathlib is slower
            os.chdir(self._directory)
            self._directory = present

    __enter__ = __exit__ = _swap


class _Time:
    """The module `time`, with other clocks."""

    def __init__(self, clocks: Mapping[str, object]) -> None:
        vars(self).update(clocks)

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


class _Lines(io.TextIOBase):
    """A program's standard output, which passes on whole lines."""

    def __init__(self, scheduler: Scheduler, show: Callable[[str], None]) -> None:
        self._scheduler, self._show, self._rest = scheduler, show, ""

    def write(self, text: str) -> int:
        *lines, self._rest = (self._rest + text).split("\n")
        for line in lines:
            self._scheduler.call(partial(self._show, line))
        return len(text)


def _refuse(*_: object, **__: object) -> NoReturn:
    raise ConfigError(_NEEDS_AGENT)
