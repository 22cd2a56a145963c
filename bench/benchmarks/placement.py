"""`placement`: compares a model on a central server with the same model on each device. Needs root.

Five cameras at an emulated access point (`bench/radio/access_point.py`) each take two pictures a second, in turns,
because they share this machine's cores. A quantised MobileNet-V2 classifies them:

    central     on a server behind SERVER_DELAY_MS each way (`bench/placement/central.py`)
    devices     on each camera's device; first undisturbed, and then while new versions spread from the first device

All weights of a new version differ, so no delta helps. Each rollout is rolled back afterwards. A picture without a
result fails the run.
"""

from __future__ import annotations

import asyncio
from statistics import mean
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.common.figures import median, percentile, ratio
from bench.common.processes import BenchFailed, Processes, run_flockmq
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.fleets.requests import ask_all, ask_each
from bench.models.mobilenet_file import CLASSES, mobilenet_v2
from bench.models.model_device import MODEL
from bench.models.switches import as_rollback, switch
from bench.models.versions import VersionSigner
from bench.placement.cameras import PERIOD_S
from bench.placement.meter import Meter
from bench.placement.station import station_config
from bench.radio import namespaces
from flockmq.cli.apps.demo.fleet.identities import make_fleet
from flockmq_agent.models.packages.package import read_package

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import RoleProcess
    from bench.common.result import Figure
    from flockmq_agent.models.manifest import Draft

__all__ = ["run"]

SERVER_DELAY_MS: Final = 20.0
ROLES: Final = "bench.placement.cameras"


class PlacementPlan(NamedTuple):
    """The size of the fleet, and the length of the measurements."""

    devices: int = 5
    seconds: float = 20.0
    rollouts: int = 4
    settle_s: float = 2.0


QUICK: Final = PlacementPlan(2, 1.0, 1, 0.0)


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Run the parts `central` and `devices`, or those in `only`."""
    parts = {"central": _central, "devices": _devices}
    if unknown := set(only or ()) - set(parts):
        raise BenchFailed(f"--only takes {', '.join(parts)}; not {min(unknown)}")
    if reason := namespaces.missing():
        raise BenchFailed(reason)
    plan, result = QUICK if quick else PlacementPlan(), BenchResult("placement")
    for name in in_parts(only or parts):
        async with Processes() as processes:
            access_point = await processes.start_role(
                "access-point",
                "bench.radio.access_point:AccessPoint",
                stations=plan.devices,
                server_delay_ms=SERVER_DELAY_MS,
            )
            await parts[name](processes, access_point, plan, result)
    return result


async def _central(
    processes: Processes, access_point: RoleProcess, plan: PlacementPlan, result: BenchResult
) -> None:
    wired, *stations = access_point.opened
    first, second = (_model_file(processes.path, version) for version in (1, 2))
    server = await processes.start_role(
        "server", f"{ROLES}:PictureServer", namespace=wired, model=first
    )
    cameras = [
        await processes.start_role("camera", f"{ROLES}:ServerCamera", namespace=each)
        for each in stations
    ]
    await _start_pictures(cameras, plan)
    meter = Meter(access_point, [server, *cameras])
    async with meter.window():
        await asyncio.sleep(plan.seconds)
    figures = await _figures(cameras, meter, server)
    result.add("central server", **figures, new_version_ms=await server.ask("load", model=second))


async def _devices(
    processes: Processes, access_point: RoleProcess, plan: PlacementPlan, result: BenchResult
) -> None:
    fleet, folder = processes.directory("fleet"), processes.directory("versions")
    first, *later = [
        await _pack(processes.path, folder, number + 1)
        for number in in_parts(range(plan.rollouts + 1), "package")
    ]
    names = [f"d{number}" for number in range(plan.devices)]
    make_fleet(fleet, "bench", names)
    devices = [
        await processes.start_role(
            name,
            f"{ROLES}:ClassifyingDevice",
            namespace=namespace,
            config=station_config(names, name, fleet),
            models=str(folder) if name == names[0] else None,
        )
        for name, namespace in zip(names, access_point.opened[1:], strict=True)
    ]
    operator = VersionSigner(fleet)
    await switch(devices, operator, first)
    await _start_pictures(devices, plan)
    quiet, busy = Meter(access_point, devices), Meter(access_point, devices)
    async with quiet.window():
        await asyncio.sleep(plan.seconds)
    result.add("each device", **await _figures(devices, quiet))
    rollouts, rollbacks = [], []
    for draft in in_parts(later, "rollout"):
        async with busy.window():
            rollouts.append(await switch(devices, operator, draft))
        await asyncio.sleep(plan.settle_s)
        rollbacks.append(await switch(devices, operator, as_rollback(first)))
        await asyncio.sleep(plan.settle_s)
    result.add(
        "during a rollout",
        **await _figures(devices, busy),
        new_version_ms=median(each.ms for each in rollouts),
        rollback_ms=median(each.ms for each in rollbacks),
    )


def _model_file(folder: Path, version: int) -> str:
    path = folder / f"mobilenet-{version}.tflite"
    path.write_bytes(mobilenet_v2(version))
    return str(path)


async def _pack(work: Path, folder: Path, version: int) -> Draft:
    labels, package = work / "labels.txt", folder / f"{MODEL}-{version}"
    labels.write_text("\n".join(f"class-{number}" for number in range(CLASSES)))
    about = "--name", MODEL, "--version", str(version), "--task", "things", "--labels", str(labels)
    await run_flockmq("model", "pack", _model_file(work, version), *about, "-o", str(package))
    return read_package(package).draft


async def _start_pictures(cameras: list[RoleProcess], plan: PlacementPlan) -> None:
    """Start the cameras, and return when they have warmed up."""
    offsets = [{"offset_s": PERIOD_S * each / len(cameras)} for each in range(len(cameras))]
    await ask_each(cameras, "start", offsets)
    await ask_all(cameras, "latencies")
    await asyncio.sleep(plan.settle_s)


async def _figures(
    cameras: list[RoleProcess], meter: Meter, server: RoleProcess | None = None
) -> dict[str, Figure]:
    recorded = await ask_all(cameras, "latencies")
    latencies_ms = [ms for camera in recorded for at_s, ms in camera if meter.covers(at_s)]
    per_s = len(latencies_ms) / meter.seconds
    return {
        "pictures": len(latencies_ms),
        "p50_ms": percentile(latencies_ms, 50),
        "p99_ms": percentile(latencies_ms, 99),
        "mbit_s": mean(meter.mbit_s()),
        "device_cpu_ms": ratio(1e3 * meter.cores(*cameras), per_s),
        "server_cpu_ms": ratio(1e3 * meter.cores(server), per_s) if server else None,
    }
