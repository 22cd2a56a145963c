"""Measures one junction at an emulated access point, with a split forecaster and with a central server."""

from __future__ import annotations

import asyncio
from bisect import bisect
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from bench.city.junction import FORECASTS_PER_S
from bench.city.split_model import CUTS, frame_at, model_file, run_whole
from bench.city.split_roles import PICTURES, Forecast
from bench.common.processes import BenchFailed, Processes, run_flockmq
from bench.placement.meter import Meter
from bench.placement.station import station_config
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq_agent.engine.runtimes.tflite import find_runtime
from sim.sites import BROKER_MS

if TYPE_CHECKING:
    from collections.abc import Mapping

    from bench.common.processes import RoleProcess

__all__ = ["JunctionFigures", "count_differing", "measure_central", "measure_split"]

ROLES: Final = "bench.city.split_roles"
WARM_UP_S: Final = 2.0
PATIENT_MS: Final = 10_000
"""A deadline with which a late result is measured, not dropped."""
ROUNDING: Final = 1e-5
"""Published results have seven digits."""
CLASSES: Final = {"camera": "Camera", "gateway": "StageDevice", "light": "Light"}
TABLES: Final[dict[str, dict[str, Any]]] = {
    "camera": {
        "model": {
            "name": "junction",
            "inputs": {"picture": {"pictures": PICTURES}},
            "deadline_ms": PATIENT_MS,
        },
        "ask": {"stages": ["see"], "decide_at": "light", "deadline_ms": PATIENT_MS},
    },
    "gateway": {"share": {"models": ["junction/encode"]}},
    "light": {
        "share": {
            "models": ["junction/forecast"],
            "inputs": {"queues": "sensor/light/loops/queues"},
        }
    },
}


class JunctionFigures(NamedTuple):
    """What was measured. CPU times are those for one capture."""

    latencies_ms: list[float]
    skipped: int
    """Captures without a forecast."""
    differing: int
    """Forecasts that differ from the whole model's."""
    mbit_s: dict[str, float]
    devices_cpu_ms: float
    server_cpu_ms: float


async def measure_split(seconds: float) -> JunctionFigures:
    """Run a stage each on camera, gateway and light."""
    async with Processes() as processes:
        access_point, model = await _prepare(processes, len(TABLES))
        fleet, package = processes.directory("fleet"), str(processes.path / "package")
        make_fleet(fleet, "bench", TABLES)
        about = "--name", "junction", "--version", "1", "--task", "queues"
        await run_flockmq("model", "pack", model, *about, *CUTS.split(), "-o", package)
        devices = [
            await processes.start_role(
                name,
                f"{ROLES}:{CLASSES[name]}",
                namespace=namespace,
                config=station_config(list(TABLES), name, fleet) | TABLES[name],
            )
            for name, namespace in zip(TABLES, access_point.opened[1:], strict=True)
        ]
        await devices[0].ask(
            "publish_model", package=package, identity=str(identity_of(fleet, DESK))
        )
        return await _measure(access_point, devices, [], seconds)


async def measure_central(seconds: float) -> JunctionFigures:
    """Run the whole model on a server that is as far away as the backbone's broker."""
    async with Processes() as processes:
        access_point, model = await _prepare(processes, 1)
        wired, station = access_point.opened
        server = await processes.start_role(
            "server", f"{ROLES}:ForecastServer", namespace=wired, model=model
        )
        camera = await processes.start_role("camera", f"{ROLES}:ServerClient", namespace=station)
        return await _measure(access_point, [camera], [server], seconds)


def count_differing(forecasts: Mapping[int, Forecast]) -> int:
    """Count the forecasts, by the number of their capture, that the whole model on a bare interpreter does not give."""
    backend = find_runtime().load(model_file(), 1)
    return sum(
        not any(
            np.allclose(run_whole(backend, frame_at(number), queues), each.values, atol=ROUNDING)
            for queues in each.queues
        )
        for number, each in forecasts.items()
    )


async def _prepare(processes: Processes, stations: int) -> tuple[RoleProcess, str]:
    """Return the access point, and the path of the whole model."""
    model = processes.path / "junction.tflite"
    model.write_bytes(model_file())
    access_point = await processes.start_role(
        "access-point",
        "bench.radio.access_point:AccessPoint",
        stations=stations,
        server_delay_ms=BROKER_MS,
    )
    return access_point, str(model)


async def _measure(
    access_point: RoleProcess,
    devices: list[RoleProcess],
    servers: list[RoleProcess],
    seconds: float,
) -> JunctionFigures:
    """Measure a window. The first device captures the frames, and the last one gets the forecasts."""
    await devices[-1].ask("forecasts")
    await asyncio.sleep(WARM_UP_S)
    meter = Meter(access_point, devices + servers)
    async with meter.window():
        await asyncio.sleep(seconds)
    recorded = [Forecast(*each) for each in await devices[-1].ask("forecasts")]
    times_s, numbers = zip(*await devices[0].ask("captures"), strict=True)
    due = {number for number in numbers if meter.covers(number / FORECASTS_PER_S)}
    by_capture = {numbers[bisect(times_s, each.taken_s) - 1]: each for each in recorded}
    forecasts = {number: each for number, each in by_capture.items() if number in due}
    if not forecasts:
        raise BenchFailed("the junction got no forecast; is the machine busy?")
    return JunctionFigures(
        [1e3 * (each.at_s - number / FORECASTS_PER_S) for number, each in forecasts.items()],
        len(due) - len(forecasts),
        count_differing(forecasts),
        {each.name: rate for each, rate in zip(devices, meter.mbit_s(), strict=True)},
        1e3 * meter.cores(*devices) / FORECASTS_PER_S,
        1e3 * meter.cores(*servers) / FORECASTS_PER_S,
    )
