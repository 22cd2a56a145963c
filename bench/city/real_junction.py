"""Measures one junction at an emulated access point, with a split forecaster and with a central server."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from bench.city.junction import FORECASTS_PER_S
from bench.city.split_model import CUTS, history_at, model_file, quantised, run_whole
from bench.city.split_roles import Forecast
from bench.common.processes import BenchFailed, Processes, run_flockmq
from bench.placement.meter import Meter
from bench.placement.station import station_config
from flockmq_agent.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq_agent.inference.engine.runtimes.tflite import find_runtime
from sim.sites import BROKER_MS

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess

__all__ = ["JunctionFigures", "difference_percent", "measure_central", "measure_split"]

ROLES: Final = "bench.city.split_roles"
WARM_UP_S: Final = 2.0
PATIENT_MS: Final = 10_000
"""A deadline with which a late result is measured, not dropped."""
TABLES: Final[dict[str, dict[str, Any]]] = {
    "camera": {
        "sensor": {"factory": f"{ROLES}:RecordedCamera"},
        "model": {
            "name": "junction",
            "features": f"{ROLES}:RecordedCamera",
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
    difference_percent: float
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
                f"{ROLES}:{'Light' if name == 'light' else 'StageDevice'}",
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


def difference_percent(forecasts: list[Forecast]) -> float:
    """Return the absolute differences from the whole model on a bare interpreter, relative to its results."""
    backend = find_runtime().load(model_file(), 1)
    difference = total = 0.0
    for each in forecasts:
        history = quantised(history_at(each.number))
        possible = np.array([run_whole(backend, history, queues) for queues in each.queues])
        differences = np.abs(possible - each.values).sum(axis=1)
        difference += float(differences.min())
        total += float(possible[differences.argmin()].sum())
    return round(100 * difference / total, 3)  # published results have only seven digits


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
    """Measure a window. The last device gets the forecasts."""
    await devices[-1].ask("forecasts")
    await asyncio.sleep(WARM_UP_S)
    meter = Meter(access_point, devices + servers)
    async with meter.window():
        await asyncio.sleep(seconds)
    recorded = [Forecast(*each) for each in await devices[-1].ask("forecasts")]
    forecasts = [each for each in recorded if meter.covers(each.captured_s)]
    if not forecasts:
        raise BenchFailed("the junction got no forecast; is the machine busy?")
    captures = range(recorded[0].number, recorded[-1].number)
    return JunctionFigures(
        [1e3 * (each.at_s - each.captured_s) for each in forecasts],
        sum(meter.covers(number / FORECASTS_PER_S) for number in captures) - len(forecasts),
        difference_percent(forecasts),
        {each.name: rate for each, rate in zip(devices, meter.mbit_s(), strict=True)},
        1e3 * meter.cores(*devices) / FORECASTS_PER_S,
        1e3 * meter.cores(*servers) / FORECASTS_PER_S,
    )
