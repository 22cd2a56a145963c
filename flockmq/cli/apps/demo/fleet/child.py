"""One device in its own process, controlled through standard input: `python -m flockmq.cli.apps.demo.fleet.child`.

Commands run one at a time, and each is answered. The end of the input means stop, so no device outlives the demo.
Standard output is reserved for records; anything else that the process prints goes to standard error.

A device that cannot start sends one record with the reason and exits with status 2. A failed command is answered with
its reason. If the device does not stop within STOP_S, the process exits anyway.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from flockmq.cli.apps.demo.device_messages import (
    AllowPeers,
    BlockPeers,
    Command,
    CommandResult,
    DeviceReady,
    GetClock,
    GetDigest,
    GetStatus,
    MalformedLineError,
    PublishModel,
    StartFailed,
    StopDevice,
    StopSensors,
    read_command,
)
from flockmq.cli.apps.demo.fleet.reporter import Reporter
from flockmq_agent.contract.errors import AgentError
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import get_logger, loop_factory, time_limit, tune_gc

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.device import Device
    from flockmq_agent.core.interfaces.observer import Observer

logger = get_logger(__name__)

STOP_S: Final = 4.0
"""Timeout for stopping, which takes well under a second. The parent kills the process slightly later than this."""
READ_BYTES: Final = 64 * 1024


class _CommandReader:
    """Reads commands from a pipe."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._rest = b""
        self._commands: asyncio.Queue[Command] = asyncio.Queue()
        self._loop = asyncio.get_running_loop()
        os.set_blocking(descriptor, False)
        self._loop.add_reader(descriptor, self._read)

    async def next(self) -> Command:
        """Wait for the next command."""
        return await self._commands.get()

    def end(self) -> None:
        """Stop reading, and queue a `StopDevice` command."""
        self._loop.remove_reader(self._descriptor)
        self._commands.put_nowait(StopDevice())

    def _read(self) -> None:
        try:
            data = os.read(self._descriptor, READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            self.end()
            return
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            try:
                self._commands.put_nowait(read_command(line))
            except MalformedLineError as error:
                logger.warning("ignored a line: %s", error)


async def serve(make: Callable[[Observer], Device], commands: int, records: int) -> int:
    """Run a device until it receives the command to stop.

    Args:
        make: Creates the device, without starting it.
        commands: Descriptor to read commands from.
        records: Descriptor to write records to.

    Returns:
        The exit status.
    """
    inbox = _CommandReader(commands)
    reporter = Reporter(records, inbox.end)
    try:
        device = make(reporter)
        await device.start()
        tune_gc()
    except (AgentError, FlockmqError) as error:
        reporter.add(StartFailed(str(error)))
        reporter.flush()
        return 2
    reporter.add(DeviceReady(time.monotonic_ns()))
    while True:
        command = await inbox.next()
        if isinstance(command, StopDevice):
            break
        reporter.add(await _carry_out(command, device))
    try:
        async with time_limit(STOP_S):
            await device.stop()
    except TimeoutError:
        logger.warning("did not stop within %s s", STOP_S)
    reporter.flush()
    return 0


async def _carry_out(command: Command, device: Device) -> CommandResult:
    value: Any = None
    problem: str | None = None
    try:
        match command:
            case BlockPeers(peers=peers):
                device.node.fault_switch.silence(peers)
            case AllowPeers():
                device.node.fault_switch.restore()
            case PublishModel(signed=signed):
                await device.publish_model(signed.encode())
            case StopSensors():
                device.stop_sensors()
            case GetStatus():
                value = device.report()
            case GetClock():
                value = device.clock()
            case GetDigest(clock=clock):
                value = device.digest(clock)
            case StopDevice():
                raise AssertionError("handled by the caller")
    except (AgentError, FlockmqError) as error:
        problem = str(error)
    return CommandResult(command.number, time.monotonic_ns(), value, problem)


def main() -> int:
    """Run the device of a device.toml, controlled through standard input and output."""
    parser = argparse.ArgumentParser(prog="flockmq.cli.apps.demo.fleet.child")
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--modules", action="append", default=[])
    arguments = parser.parse_args()
    sys.path += arguments.modules
    records = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    logging.basicConfig(level=logging.WARNING, format="%(levelname)s %(name)s: %(message)s")
    from flockmq.device import Device
    from flockmq_agent.core.config.device_config import (
        load,  # imported here, so that an error can be reported
    )

    def make(observer: Observer) -> Device:
        return Device(load(arguments.config), observer)

    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(serve(make, sys.stdin.fileno(), records))


if __name__ == "__main__":
    sys.exit(main())
