"""The rovers' agents: a process of `agent.py` for each, which runs in the swarm's folder as it does on a board.

The folder's shared simulator, if it has one, runs in the same way, and restarts together with the agents.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import time
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

import aiomqtt
import msgspec

from flockmq.cli.apps.demo.clients import connected
from flockmq.cli.apps.demo.process import run_until_one_ends
from flockmq.cli.apps.demo.steps import CHECK_S
from flockmq.cli.apps.swarm.run_until_eof import BROKEN
from flockmq.cli.apps.swarm.shared_simulator import NAME, SCRIPT, SharedSimulator
from flockmq_agent.contract.local_topics import AGENTS_TOPIC
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import cancel_and_wait, time_limit

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Mapping
    from pathlib import Path

    from flockmq.cli.apps.swarm.layout import Ports

AWAY_S: Final = 8.0
"""How long an agent that has ended stays away. Its device misses it after five seconds."""
STOP_S: Final = 3.0
"""How long an agent may take to stop its motors after SIGINT, before it is killed."""
ANNOUNCE_S: Final = 3.0
"""How long a restart waits to tell a device of it. A device that does not answer counts the end like a crash."""
READ_BYTES: Final = 64 * 1024
"""The capacity of a pipe. A longer line of output is shown in pieces."""


class AgentExitedError(FlockmqError):
    """An agent has ended by itself."""


class AgentExit(NamedTuple):
    """How an agent has ended."""

    status: int
    """The exit status, which is negative for a signal."""
    sentence: str
    """The message that tells the user why the agent has ended."""
    is_broken: bool
    """Whether it has a syntax error or lacks a package, so that another start would not help."""


@contextlib.contextmanager
def _sigint_blocked() -> Iterator[None]:
    """Let a child inherit a blocked SIGINT, which would give a traceback while Python starts."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class AgentProcess:
    """Runs one rover's agent as a child process, and shows its output line by line.

    The constructor starts the process. The process has a session of its own, so Ctrl-C in the terminal does not reach
    it. To end it, the caller must await `stop`, which gives the agent time to stop its motors, or call `kill`.

    Args:
        script: The agent's program.
        rover: The rover's name, which is the program's first argument.
        port: The device's MQTT port, which is the program's second argument.
        directory: The folder in which each rover's agent gets a folder for temporary files.
        show: Receives the rover's name and each line of output.
        environment: Additional environment variables.
    """

    def __init__(
        self,
        script: Path,
        rover: str,
        port: int,
        directory: Path,
        show: Callable[[str, str], None],
        environment: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        self._rover = rover
        self._title = script.name if script.name == SCRIPT else f"the agent of {rover}"
        self._show = show
        self._unfinished_line = b""
        self._last_line = self._why_broken = ""
        temporary = directory / f"{rover}.tmp"
        temporary.mkdir(exist_ok=True)
        with _sigint_blocked():
            self._process = subprocess.Popen(  # noqa: S603 - it runs the user's own agent
                [
                    sys.executable,
                    "-uPm",
                    "flockmq.cli.apps.swarm.run_until_eof",
                    script,
                    rover,
                    str(port),
                ],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                bufsize=0,
                cwd=script.parent,
                env={**os.environ, **environment, "TMPDIR": str(temporary)},
                start_new_session=True,
            )
        assert self._process.stdout is not None
        self._output = self._process.stdout
        os.set_blocking(self._output.fileno(), False)

    async def wait(self) -> AgentExit:
        """Show the agent's output until it has ended."""
        while not self._poll():  # noqa: ASYNC110 - the agent is another process
            await asyncio.sleep(CHECK_S)
        self.kill()
        status = self._process.returncode
        how = f"status {status}" if status >= 0 else f"signal {-status}"
        last_words = f": {self._last_line}" if status > 0 and self._last_line else ""
        sentence = self._why_broken or f"{self._title} exited with {how}{last_words}"
        return AgentExit(status, sentence, bool(self._why_broken))

    async def stop(self) -> None:
        """Stop the agent as Ctrl-C does, and then kill what is left of it.

        The agent gets its time even if its output cannot be shown, or the caller is cancelled meanwhile. A closed
        terminal causes both.
        """
        self._process.send_signal(signal.SIGINT)
        deadline_s = time.monotonic() + STOP_S
        cancellation = None
        try:
            while self._process.poll() is None and time.monotonic() < deadline_s:
                with contextlib.suppress(OSError):
                    self._poll()
                try:
                    await asyncio.sleep(CHECK_S)
                except asyncio.CancelledError as error:
                    cancellation = error
        finally:
            self.kill()
        if cancellation is not None:
            raise cancellation

    def kill(self) -> None:
        """Kill the agent and all that it has started, and show its last output. Idempotent."""
        if self._output.closed:
            return
        with self._process:  # closes the pipes
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            with contextlib.suppress(OSError):  # the terminal may be closed
                self._poll()

    def _poll(self) -> bool:
        """Show new output, and return whether the agent has ended."""
        has_ended = self._process.poll() is not None
        data = None if self._output.closed else self._output.read(READ_BYTES)
        *lines, rest = (self._unfinished_line + (data or b"")).split(b"\n")
        if rest and (has_ended or len(rest) >= READ_BYTES):
            lines, rest = [*lines, rest], b""
        self._unfinished_line = rest
        for line in lines:
            text = line.decode(errors="replace").rstrip()
            if BROKEN in text:
                self._why_broken = text.partition(BROKEN)[2]
            else:
                self._last_line = text or self._last_line
                self._show(self._rover, text)
        return has_ended


async def run_simulator(
    simulator: SharedSimulator, directory: Path, show: Callable[[str, str], None]
) -> AgentExit:
    """Run a shared simulator until it ends or the caller is cancelled."""
    process = AgentProcess(
        simulator.script, NAME, simulator.port, directory, show, simulator.environment
    )
    try:
        return await process.wait()
    finally:
        await process.stop()


async def _watch(task: asyncio.Task[None]) -> None:
    """Wait for a task and raise its error, but leave it running if the caller is cancelled."""
    await asyncio.shield(task)


async def _wait_until_cancelled() -> None:
    """Wait for a restart. A task that returned instead would cut short the restart's announcement."""
    await asyncio.Event().wait()


class Agents:
    """The processes of all agents. One that ends starts again after AWAY_S, unless it is broken.

    Args:
        script: The agent's program.
        directory: The folder for the agents' temporary files.
        ports: The ports of each rover.
        show: Receives a rover's name and each line of its agent's output.
        on_exit: Is called when an agent has ended. An exception from it ends `run`.
    """

    def __init__(
        self,
        script: Path,
        directory: Path,
        ports: Mapping[str, Ports],
        show: Callable[[str, str], None],
        on_exit: Callable[[AgentExit], None],
    ) -> None:
        self._script = script
        self._directory = directory
        self._ports = ports
        self._show = show
        self._on_exit = on_exit
        self._simulator = SharedSimulator(script.parent)
        self._processes: dict[str, AgentProcess] = {}
        self._may_start = {rover: asyncio.Lock() for rover in ports}
        self._must_restart = asyncio.Event()

    async def run(self) -> None:
        """Run the agents until cancelled, and then stop them."""
        while True:
            self._must_restart.clear()
            simulating = asyncio.create_task(self._simulate())
            try:
                await run_until_one_ends(
                    self._prepare_restart(),
                    _watch(simulating),
                    *map(self._keep_running, self._ports),
                )
            finally:
                await cancel_and_wait(simulating)  # last, since the agents stop their motors in it
            await asyncio.gather(*map(self._announce_restart, self._ports))

    def restart(self) -> None:
        """Stop all agents soon, and start them again."""
        self._must_restart.set()

    @contextlib.asynccontextmanager
    async def killed(self, rover: str) -> AsyncIterator[None]:
        """Kill an agent with SIGKILL, and keep it from starting again within the block."""
        async with self._may_start[rover]:
            self._processes[rover].kill()
            yield

    async def _announce_restart(self, rover: str) -> None:
        """Tell a rover's device that its agents were stopped on purpose, so that edits do not look like crashes."""
        port = self._ports[rover].amqtt
        with contextlib.suppress(aiomqtt.MqttError, TimeoutError, msgspec.DecodeError):
            async with time_limit(ANNOUNCE_S), connected(port, "launcher") as client:
                await client.subscribe(AGENTS_TOPIC)
                message = await anext(client.messages)
                for agent in msgspec.json.decode(message.payload, type=dict[str, str]):
                    device, _, name = agent.partition("/")
                    if device == rover:
                        await client.publish(f"local/flockmq/agent/{name}/restarting", qos=1)

    async def _report_crash(self, rover: str, ending: AgentExit) -> None:
        """Tell a rover's device why its agent has ended, for the status and the dashboard."""
        topic = f"local/flockmq/agent/{self._script.name}/crashed"
        with contextlib.suppress(aiomqtt.MqttError, TimeoutError):
            async with (
                time_limit(ANNOUNCE_S),
                connected(self._ports[rover].amqtt, "launcher") as client,
            ):
                await client.publish(topic, ending.sentence, qos=1)

    async def _prepare_restart(self) -> None:
        """Wait until the agents must restart, and announce that. A last heartbeat may undo it, so `run` repeats it."""
        await self._must_restart.wait()
        await asyncio.gather(*map(self._announce_restart, self._ports))

    async def _simulate(self) -> None:
        """Run the shared simulator. If it ends, its state is lost, so it starts again only together with the agents."""
        if self._simulator.exists:
            ending = await run_simulator(self._simulator, self._directory, self._show)
            self._on_exit(ending._replace(is_broken=True))
        await _wait_until_cancelled()

    async def _keep_running(self, rover: str) -> None:
        while True:
            async with self._may_start[rover]:
                process = self._processes[rover] = AgentProcess(
                    self._script,
                    rover,
                    self._ports[rover].amqtt,
                    self._directory,
                    self._show,
                    self._simulator.environment,
                )
            try:
                ending = await process.wait()
            finally:
                await process.stop()
            self._on_exit(ending)
            if ending.status:
                await self._report_crash(rover, ending)
            if ending.is_broken:
                await _wait_until_cancelled()
            with self._stopping_motors(rover) if ending.status < 0 else contextlib.nullcontext():
                await asyncio.sleep(AWAY_S)

    @contextlib.contextmanager
    def _stopping_motors(self, rover: str) -> Iterator[None]:
        """Stop the motors of an agent that was killed, as a board does. That may take until the block ends."""
        temporary = str(self._directory / f"{rover}.tmp")
        with subprocess.Popen(  # noqa: S603 - it runs the user's own hardware
            [sys.executable, "-BPm", "rover_control.stop_motors", rover],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,  # the hardware prints the same when the agent starts again
            stderr=subprocess.DEVNULL,
            cwd=self._script.parent,
            env={**os.environ, **self._simulator.environment, "TMPDIR": temporary},
        ) as process:
            try:
                yield
            finally:
                process.kill()
