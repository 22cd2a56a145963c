"""Measures one row, in a process of its own: virtual time takes over all clocks. `rows.py` starts it."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.common.processes import BenchFailed
from bench.common.procfs import cpu_s, family
from bench.warehouse.airtime import robots_that_fit
from bench.warehouse.bytecodes import BytecodeCounter
from bench.warehouse.clock import HallLoop
from bench.warehouse.devices import RECOMMENDED_FALLBACK
from bench.warehouse.disk import passing_people, written_gb
from bench.warehouse.fleet import Fleet
from bench.warehouse.hall import CAMERA, FRAME, PROBE, ROBOT, Hall
from bench.warehouse.motor import Motor
from bench.warehouse.rows import Row
from bench.warehouse.scan_path import count_path
from flockmq_broker.mqtt.properties import encode_variable

WARM_S: Final = 8
"""Time for trees, mutes, channels and ids to settle."""
WHOLE_WARM_S: Final = 2
"""Further time in a whole fleet, where mutes spread by one hop a second."""
ANSWER_S: Final = 0.3
"""Time for the commands of the window's last reports."""
IN_MEMORY: Final = "/dev/shm"


class _Run:
    """The hall of one row, and its measurement."""

    def __init__(self, loop: HallLoop, row: Row, disk: Path, memory: Path) -> None:
        self._loop, self._row = loop, row
        self._name = CAMERA if row.kind == "camera" else ROBOT
        hall = Hall(row.size, has_shelves=row.kind == "shelves")
        self._fleet = Fleet(hall, self._name, is_whole=row.is_whole, disk=disk, memory=memory)
        self._motor = Motor()
        self.counter = BytecodeCounter()

    async def measure(self, seconds: float, *, timed: bool) -> dict[str, float]:
        """Return the row's figures."""
        fleet, has_fault = self._fleet, self._row.kind in {"uplink", "udp"}
        await self._warm_up()
        window = range(time.monotonic_ns(), time.monotonic_ns() + round(seconds * 1e9))
        scans = fleet.eyes[self._name].scans
        figures = await (self._fail if has_fault else self._time if timed else self._count)(seconds)
        figures["scans_s"] = (fleet.eyes[self._name].scans - scans) / seconds
        await asyncio.sleep(ANSWER_S)
        fleet.check()
        if any(each.is_lost for each in fleet.wires) and not has_fault:
            raise BenchFailed("the device has closed a link")
        if self._name == ROBOT:
            figures |= self._score(window, with_times=timed or has_fault)
        figures |= {
            "links": len(fleet.wires),
            "observers": len(fleet.device.world.floor(FRAME).observers),
        }
        return dict(
            sorted(figures.items(), key=lambda each: ":" in each[0])
        )  # the ledgers come last

    async def _warm_up(self) -> None:
        await self._fleet.start(self._loop)
        if self._name == ROBOT:
            await self._loop.create_connection(
                lambda: self._motor, "127.0.0.1", self._fleet.device.port
            )
        self._fleet.begin()
        gc.disable()  # a collection would walk all devices, and be charged to one
        await asyncio.sleep(WARM_S + WHOLE_WARM_S * self._row.is_whole)

    async def _count(self, seconds: float) -> dict[str, float]:
        loop, log = self._loop, self._fleet.log
        callbacks, written, idle = loop.callbacks, written_gb(), loop.meter
        encode_variable.cache_clear()  # it has the lengths of certificates, which differ from run to run
        loop.meter, log.is_on = self.counter, True
        await asyncio.sleep(seconds)
        loop.meter, log.is_on = idle, False
        causes = self.counter.by_cause()
        figures = {
            "k_bytecodes_s": causes.total() / seconds / 1e3,
            "callbacks_s": (loop.callbacks - callbacks) / seconds,
            "disk_gb_day": (written_gb() - written) / seconds * 86_400,
        }
        if self._name == ROBOT:
            figures["robots_per_access_point"] = robots_that_fit(log.packets, seconds)
        ledger = {f"k bytecodes: {cause}": n / seconds / 1e3 for cause, n in causes.most_common()}
        return figures | ledger | log.rates(seconds)

    async def _time(self, seconds: float) -> dict[str, float]:
        workers = set(family({os.getpid()})[os.getpid()]) - {os.getpid()}
        before_s = self._loop.cpu_ns / 1e9 + (cpu_s(workers) or 0)
        await asyncio.sleep(seconds)
        spent_s = self._loop.cpu_ns / 1e9 + (cpu_s(workers) or 0) - before_s
        return {"cpu_percent": 100 * spent_s / seconds}

    async def _fail(self, seconds: float) -> dict[str, float]:
        """Block the device's datagrams, or cut its busiest link."""
        await asyncio.sleep(0.25)
        if self._row.kind == "udp":
            self._fleet.blocks_udp = True
        else:
            max(self._fleet.wires, key=lambda wire: wire.frames_in).cut()
        await asyncio.sleep(seconds - 0.25)
        return {}

    def _score(self, window: range, *, with_times: bool) -> dict[str, float]:
        motor, probe = self._motor, self._fleet.stand_ins.get(PROBE)
        figures = {
            "commands_s": sum(at in window for at, _ in motor.commands) / len(window) * 1e9,
            "fallback_ms": motor.fallback_ms(window, 0 if probe else RECOMMENDED_FALLBACK),
        }
        answers = motor.answers(probe.probes_ns, window) if probe else {}
        return figures | {key: n for key, n in answers.items() if with_times or key == "unanswered"}


def main(
    *, name: str, seconds: float, timed: bool, folder: str, out: str | None
) -> dict[str, float]:
    """Return the figures of a row, and append its bytecodes by function to `out`."""
    loop, row = HallLoop(timed=timed), Row.parse(name)
    if row.kind.startswith("scan-"):
        return {**count_path(folder, has_model=row.kind == "scan-model")}
    parent = IN_MEMORY if os.access(IN_MEMORY, os.W_OK) else folder
    with (
        loop.installed(),
        tempfile.TemporaryDirectory(prefix="flockmq-bench-", dir=parent) as memory,
    ):
        if row.kind == "disk":
            return loop.run_until_complete(passing_people(Path(folder)))
        run = _Run(loop, row, Path(folder), Path(memory))
        figures = loop.run_until_complete(run.measure(seconds, timed=timed))
    if out:
        with Path(out).open("a") as file:
            file.writelines(
                f"{name}\t{count / seconds:.0f}\t{cause}\t{function}\n"
                for (cause, function), count in run.counter.by_function().most_common()
            )
    return figures


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.write(json.dumps(main(**json.loads(sys.argv[1]))) + "\n")
    sys.stdout.flush()
    os._exit(0)  # stopping a hundred nodes would take longer than measuring them
