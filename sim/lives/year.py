"""Measures a large, quiet fleet over a year: its idle traffic, and the memory and disk of one device.

Each month passes in one step. Then some sensors change, a device restarts, the key changes, and the fleet runs for
some seconds. The exit status is 1 if a device lacks a reading in the end.
"""

# ruff: noqa: T201 - a program

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import sys
from contextvars import Context
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Final

from sim.devices.machines import Machine, Process
from sim.devices.releases import LAST, PRESENT, release
from sim.devices.tcp import Endpoint
from sim.lives.fleet import Fleet, run_fleet
from sim.lives.view import PREFIX

if TYPE_CHECKING:
    from sim.lives.board import Board

__all__ = ["main"]

MONTH_DAYS: Final = 365 / 12
SETTLE_S: Final = 30
IDLE_S: Final = 15
"""A multiple of the intervals of heartbeats and resources."""
AWAKE_S: Final = 6
_SHARED: Final = (
    type,
    ModuleType,
    FunctionType,
    logging.Logger,
    asyncio.AbstractEventLoop,
    Context,
    Endpoint,
    Machine,
    Process,
)
"""What a device refers to without owning it."""


class _Year:
    """A fleet, and the newest reading of each of its sensors."""

    def __init__(self, fleet: Fleet, sensors: int) -> None:
        self._fleet, self._sensors = fleet, sensors
        self._readings: dict[tuple[str, str], int] = {}

    async def run(self, months: int) -> int:
        """Print the measurements, and return the number of readings that devices lack in the end."""
        boards = self._fleet.boards
        for board in boards:
            await board.start()
        await asyncio.sleep(AWAKE_S)
        await self._change(range(self._sensors))
        await self._measure_traffic()
        for month in range(1, months + 1):
            self._fleet.skip_days(MONTH_DAYS)
            await asyncio.sleep(1)
            await self._change(range(month % 12, self._sensors, 12))
            await self._fleet.office.rotate_key(boards[0])
            restarted = boards[1 + month % (len(boards) - 1)]
            await restarted.end("stop")
            await restarted.start()
            await asyncio.sleep(AWAKE_S)
            disk_bytes = sum(each.stat().st_size for each in boards[0].disk.folder.rglob("*"))
            print(
                f"month {month}: memory {_size(boards[0].device) // 1000} kB, disk {disk_bytes // 1000} kB",
                flush=True,
            )
        if months:
            await self._measure_traffic()
        return sum(map(self._lacking, boards))

    async def _change(self, sensors: range) -> None:
        for board in self._fleet.boards:
            for name in (f"door-{each}" for each in sensors):
                number = self._readings[board.name, name] = self._fleet.next_number()
                topic = f"{PREFIX}/sensor/{board.name}/{name}"
                board.process.context.run(
                    board.device.node.publish_nowait, topic, {"number": number}
                )
            await asyncio.sleep(0.01)

    async def _measure_traffic(self) -> None:
        network = self._fleet.network
        await asyncio.sleep(SETTLE_S)
        before_bytes = network.carried_bytes
        await asyncio.sleep(IDLE_S)
        rate = (network.carried_bytes - before_bytes) / IDLE_S / len(self._fleet.boards)
        print(f"idle traffic: {rate:.0f} bytes a second from each device", flush=True)

    def _lacking(self, board: Board) -> int:
        shown = board.read(lambda device: device.world.snapshot().all_readings)
        return sum(
            key not in shown or shown[key].message["number"] != number
            for key, number in self._readings.items()
        )


def _size(device: object) -> int:
    """Return the bytes of all Python objects that a device owns."""
    found, waiting = {id(device): device}, [device]
    while waiting:
        for each in gc.get_referents(waiting.pop()):
            if id(each) not in found and not issubclass(type(each), _SHARED):
                found[id(each)] = each
                waiting.append(each)
    return sum(map(sys.getsizeof, found.values()))


def main() -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="python -m sim.lives.year", description=__doc__)
    parser.add_argument("--devices", type=int, default=100, choices=range(2, 251), metavar="2..250")
    parser.add_argument("--sensors", type=int, default=100, help="of each device")
    parser.add_argument("--months", type=int, default=12)
    parser.add_argument("--release", choices=[LAST, PRESENT], default=PRESENT)
    arguments = parser.parse_args()
    code = release(arguments.release)
    gc.set_threshold(1_000_000)  # the fleet has millions of objects, and few cycles

    async def live(fleet: Fleet) -> int:
        for number in range(arguments.devices):
            fleet.add(f"d{number}", code, is_leaf=False)
        return await _Year(fleet, arguments.sensors).run(arguments.months)

    lacking = run_fleet(live, 1, [code], tags="mac")
    print(f"readings that devices lack: {lacking}")
    return 1 if lacking else 0


if __name__ == "__main__":
    sys.exit(main())
