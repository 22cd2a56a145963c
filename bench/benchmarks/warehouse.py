"""`warehouse`: measures one real device with TLS while the hall around it grows (`bench/warehouse/`).

`--only` chooses rows: `robot-N` and `camera-N` among N observers, `page-N` for a robot with an open page, `check-N` to
compare the stand-ins with N real devices, and `memory-N` for eight hours of virtual time. The last takes longest.

The robot has a tracker, a model with three inputs, and a command with `safe` and `watched`. Its CPU time includes the
worker's. The latency runs from sending a report with a newcomer to the command at an MQTT client. Video, detectors,
and the datagrams that other robots would want from the device are left out.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import math
import re
import signal
import sys
import time
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import aiohttp

from bench.common.figures import median, percentile, ratio
from bench.common.processes import BenchFailed, Processes, free_port, run_flockmq
from bench.common.progress import progress
from bench.common.result import BenchResult, text
from bench.common.waiting import sleep_until
from bench.warehouse.devices import config_of, listeners_of, pack_model
from bench.warehouse.hall import CAMERA, ROBOT, Hall
from bench.warehouse.player import Player
from bench.warehouse.stand_ins import PROBE, PROBE_STEP_M, Topics, probe_m, tape
from bench.warehouse.virtual import WARM_S
from flockmq_agent.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq_agent.apps.demo.measure.procfs import cpu_s, family

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import RoleProcess

__all__ = ["run"]

ROWS: Final = (
    "robot-5",
    "robot-25",
    "robot-100",
    "robot-200",
    "camera-100",
    "page-100",
    "check-25",
    "memory-25",
)
QUICK_ROWS: Final = ("robot-10", "check-5", "memory-5")
SIZES: Final = range(5, 251)
MEASURED_S: Final = 10.0
SCANS_PER_S_MIN: Final = 9.5


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all rows, or those in `only`."""
    result, rows = BenchResult("warehouse"), {}
    for kind, size in [_parse(each) for each in only or (QUICK_ROWS if quick else ROWS)]:
        progress(f"measuring {(name := f'{kind}-{size}')}")
        if kind == "memory":
            row = await _on_virtual_time(kind, size, 0.008 if quick else 8)
            sizes_mb = list(row.values())
            result.ratios["memory_hour_8_vs_2"] = sizes_mb[-1] / sizes_mb[1]
        elif kind == "check":
            row = await _on_virtual_time(kind, size, 1 if quick else 5)
            for unit in ("kb", "frames"):
                result.ratios[f"real_{unit}_vs_stand_ins"] = (
                    row[f"real_{unit}_s"] / row[f"stand_ins_{unit}_s"]
                )
        else:
            row = await _measure(kind, Hall(size), *((2, 1) if quick else (WARM_S, MEASURED_S)))
            if row["observers"] < size or row["scans_s"] < SCANS_PER_S_MIN:
                result.problems.append(
                    f"{name}: the device did not keep up, so it needs more CPU than it shows"
                )
            if row.get("fallback_ms") or row.get("unanswered"):
                result.problems.append(f"{name}: the robot fell back, or left reports unanswered")
        progress(", ".join(f"{key} {text(value)}" for key, value in row.items()))
        result.add(name, **row)
        rows[name] = row
    result.ratios.update(_ratios(rows))
    return result


def _parse(row: str) -> tuple[str, int]:
    found = re.fullmatch(r"(robot|camera|page|check|memory)-(\d+)", row)
    if not found or int(found[2]) not in SIZES:
        raise BenchFailed(
            f"there is no row {row}; name one like {', '.join(ROWS)}, with {SIZES[0]} to {SIZES[-1]} observers"
        )
    return found[1], int(found[2])


def _ratios(rows: dict[str, dict[str, float]]) -> dict[str, float]:
    few, many, most, camera = (
        rows.get(each, {}).get for each in ("robot-5", "robot-100", "robot-200", "camera-100")
    )
    ratios = {
        "cpu_5_percent": few("cpu_percent"),
        "cpu_100_percent": many("cpu_percent"),
        "p50_100_vs_5": ratio(many("p50_ms"), few("p50_ms")),
        "in_100_kb_s": many("in_kb_s"),
        "cpu_200_vs_100": ratio(most("cpu_percent"), many("cpu_percent")),
        "in_200_vs_100": ratio(most("in_kb_s"), many("in_kb_s")),
        "camera_cpu_100_percent": camera("cpu_percent"),
    }
    return {name: value for name, value in ratios.items() if value is not None}


async def _measure(kind: str, hall: Hall, warm_s: float, seconds: float) -> dict[str, float]:
    name = CAMERA if kind == "camera" else ROBOT
    async with Processes() as processes, contextlib.AsyncExitStack() as stack:
        fleet, models, page_port = (
            processes.directory("fleet"),
            processes.directory("models"),
            free_port(),
        )
        make_fleet(fleet, "warehouse", (*hall.homes, PROBE))
        player = stack.enter_context(contextlib.closing(Player(hall, name, fleet)))
        config = config_of(hall, name, models) | listeners_of(
            name, fleet, processes.directory("state")
        )
        if kind == "page":
            config["http"] = {"port": page_port}
        role = "bench.warehouse.devices:MeasuredDevice"
        device = await processes.start_role(
            name, role, config=config, size=hall.size, udp_port=player.udp_port
        )
        motor = await _start_driving(processes, device, fleet, models) if name == ROBOT else None
        gc.disable()  # a collection of the tape would halt all stand-ins
        stack.callback(gc.enable)
        bundles = list(tape(hall, name, warm_s + seconds + 0.5, has_probe=name == ROBOT))
        await player.connect(device.opened[1])
        await device.ask("begin", at_ns=(began_ns := time.monotonic_ns()))
        window = range(began_ns + round(warm_s * 1e9), began_ns + round((warm_s + seconds) * 1e9))
        row, _, page = await asyncio.gather(
            _rates(device, player, window),
            player.play(bundles, began_ns),
            _read_page(page_port, window) if kind == "page" else asyncio.sleep(0, {}),
        )
        row |= page | await device.ask("known")
        if motor:
            row |= _score(await motor.ask("commands"), player.probes_ns, window)
        return row


async def _start_driving(
    processes: Processes, robot: RoleProcess, fleet: Path, models: Path
) -> RoleProcess:
    """Give the robot its model, and return its motor."""
    port, tls_port = robot.opened
    await pack_model(models)
    at = "--host", "127.0.0.1", "--port", str(tls_port), "--identity", str(identity_of(fleet, DESK))
    await run_flockmq("model", "publish", str(models / "speed-1"), *at, "--wait-for", "1")
    prefix = Topics.of(ROBOT).command.rpartition("/")[0]
    return await processes.start_role(
        "motor", "bench.loop.roles:Motor", at={"port": port}, prefix=prefix
    )


async def _rates(device: RoleProcess, player: Player, window: range) -> dict[str, float]:
    pids, samples = family({device.pid})[device.pid], []
    for at_ns in (window.start, window.stop):
        await sleep_until(at_ns)
        counts = {"at": time.monotonic(), "cpu": cpu_s(pids) or 0.0, **player.counts()}
        samples.append(counts | {"scans": await device.ask("scans")})
    first, last = samples
    seconds = last.pop("at") - first["at"]
    rates = {f"{key}_s": (last[key] - first[key]) / seconds for key in last}
    in_kb_s = rates["links_in_kb_s"] + rates["datagrams_in_kb_s"]
    return {"cpu_percent": 100 * rates.pop("cpu_s"), "in_kb_s": in_kb_s} | rates


def _score(
    commands: list[tuple[int, float]], probes_ns: list[int], window: range
) -> dict[str, float]:
    """Return the figures of the commands. A newer probe's command also answers the probes before it."""
    waits_ms = []
    for number, sent_ns in enumerate(probes_ns):
        if sent_ns in window:
            limit_m = probe_m(number) + PROBE_STEP_M / 2
            answers = (
                at_ns for at_ns, value in commands if at_ns > sent_ns and 0 < value < limit_m
            )
            waits_ms.append((next(answers, math.inf) - sent_ns) / 1e6)
    spans = pairwise([(0, 0.0), *commands, (window.stop, 0.0)])
    stops_ns = (
        min(end, window.stop) - max(at, window.start)
        for (at, value), (end, _) in spans
        if not value
    )
    return {
        "p50_ms": median(waits_ms or [math.inf]),
        "p99_ms": percentile(waits_ms, 99),
        "unanswered": waits_ms.count(math.inf),
        "commands_s": sum(at_ns in window for at_ns, _ in commands) / len(window) * 1e9,
        "fallback_ms": sum(max(each, 0) for each in stops_ns) / 1e6,
    }


async def _read_page(port: int, window: range) -> dict[str, float]:
    """Open the page's feed within the window, so that its first frame is measured too."""
    await sleep_until(window.start)
    frames, seconds = 0, len(window) / 1e9
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        ticket = (await (await session.post("/page/enter", json={})).json())["ticket"]
        feed = await session.ws_connect("/page/live", params={"ticket": ticket}, max_msg_size=0)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                async for _ in feed:
                    frames += 1
    return {"page_frames_s": frames / seconds}


async def _on_virtual_time(*arguments: object) -> dict[str, float]:
    command = sys.executable, "-m", "bench.warehouse.virtual", *map(str, arguments)
    child = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        output, _ = await child.communicate()
    finally:
        if child.returncode is None:
            child.send_signal(signal.SIGINT)
            await child.wait()
    if child.returncode:
        raise BenchFailed(f"{arguments[0]} has failed; the reason is above")
    return dict(json.loads(output))
