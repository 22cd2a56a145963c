"""`radio`: measures how old the scan behind a robot's command is, over emulated Wi-Fi. Needs root.

A camera scans ten times a second, and a radio (`bench/radio/air.py`) connects it to a robot. Beside two flockmq devices
run hand-written programs on zenoh over TCP, zenoh over UDP, and Mosquitto. All systems run at the same time, each on a
radio of its own, and start anew for each condition:

    clean       50 Mbit/s, and 2 ms each way
    loss        a tenth of all frames is lost
    roam        the radio is gone for 0.9 s, again and again
    rollout     a model of 10 MB crosses at 2 Mbit/s; the hand-written programs download it over TCP
    download    another program downloads as much, so that the best that flockmq can do is to fall back
    dead_spot   the radio is gone for 6 s, and returns with 2 Mbit/s; flockmq also has 3 MB of messages to catch up on

`--only` takes systems and conditions. `bench/radio/scores.py` defines the figures. Unsafe time of flockmq and a lost
message are problems, and so is a radio that is late itself: on a busy machine, start the benchmark with `chrt --rr 10`.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.common.figures import ratio
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.radio import namespaces
from bench.radio.air import GOOD_MBIT_S
from bench.radio.devices import BACKLOG_MESSAGES, prepare
from bench.radio.scores import Command, Scores, is_impossible, score
from bench.systems.mosquitto import Mosquitto
from bench.systems.zenoh import Zenoh

if TYPE_CHECKING:
    from pathlib import Path

    from bench.common.processes import RoleProcess

__all__ = ["run"]


class _Condition(NamedTuple):
    seconds: float
    mbit_s: float = GOOD_MBIT_S
    loss: float = 0.0
    outage_s: float = 0.0
    outages: int = 0


class _Pair(NamedTuple):
    system: str
    air: RoleProcess
    camera: RoleProcess
    robot: RoleProcess


OURS: Final = "flockmq"
PROTOCOLS: Final = {"zenoh-tcp": "tcp", "zenoh-udp": "udp", "mosquitto": "mqtt"}
CONDITIONS: Final = {
    "clean": _Condition(15),
    "loss": _Condition(60, loss=0.1),
    "roam": _Condition(40, outage_s=0.9, outages=10),
    "rollout": _Condition(45, mbit_s=2),
    "download": _Condition(30, mbit_s=2),
    "dead_spot": _Condition(28, mbit_s=2, outage_s=6, outages=1),
}
QUICK_CONDITIONS: Final = {"roam": _Condition(3, outage_s=0.9, outages=1)}
OUTAGE_INTERVAL_S: Final = 3.91
"""Ten outages thus end at every phase of the scans."""
LAG_MS_MAX: Final = 10.0
"""A radio that is later than a tenth of a scan's period shows the machine, and not the systems."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all installed systems under all conditions, or those in `only`."""
    if reason := namespaces.missing():
        raise BenchFailed(reason)
    result, conditions = BenchResult("radio"), QUICK_CONDITIONS if quick else CONDITIONS
    known = [OURS, *PROTOCOLS, *conditions]
    if unknown := set(only or ()) - set(known):
        raise BenchFailed(f"--only takes {', '.join(known)}; not {min(unknown)}")
    systems = []
    for system in _chosen([OURS, *PROTOCOLS], only):
        if system != OURS and (
            reason := (Mosquitto() if system == "mosquitto" else Zenoh()).missing()
        ):
            result.add(system, skipped=reason)
        else:
            systems.append(system)
    names = _chosen(list(conditions), only)
    async with Processes() as processes:
        fleet = processes.directory("fleet")
        await prepare(fleet)
        for name in in_parts(names):
            condition = conditions[name]
            pairs = [await _start(processes, system, fleet) for system in systems]
            scores = await asyncio.gather(
                *(_measure(each, name, condition, result) for each in pairs)
            )
            _report(name, dict(zip(systems, scores, strict=True)), result)
            await processes.clear()
    return result


def _chosen(names: list[str], only: list[str] | None) -> list[str]:
    return [name for name in names if name in (only or ())] or names


async def _start(processes: Processes, system: str, fleet: Path) -> _Pair:
    air = await processes.start_role(f"{system}-air", "bench.radio.air:Air")
    roles = "bench.radio.devices:Flockmq" if system == OURS else "bench.radio.by_hand:HandWritten"
    camera, robot = [
        await processes.start_role(
            f"{system}-{station.lower()}",
            roles + station,
            namespace=namespace,
            folder=str(processes.directory("state")),
            fleet=str(fleet),
            protocol=PROTOCOLS.get(system),
        )
        for station, namespace in zip(("Camera", "Robot"), air.opened, strict=True)
    ]
    if system == OURS:
        await camera.ask("publish_model", version=1)
    if not await robot.ask("drives"):
        raise BenchFailed(
            f"{system} gives no steady commands on a perfect radio; is the machine busy?"
        )
    return _Pair(system, air, camera, robot)


async def _measure(pair: _Pair, name: str, condition: _Condition, result: BenchResult) -> Scores:
    begin_s = time.monotonic()
    starts_s = [begin_s + 0.5 + each * OUTAGE_INTERVAL_S for each in range(condition.outages)]
    outages = [(each, each + condition.outage_s) for each in starts_s]
    await pair.air.ask("impair", mbit_s=condition.mbit_s, loss=condition.loss, outages=outages)
    has_backlog = name == "dead_spot" and pair.system == OURS
    if has_backlog:
        await asyncio.sleep(condition.outage_s / 2)
        await pair.camera.ask("publish_backlog")
    elif name == "rollout" and pair.system == OURS:
        await pair.camera.ask("publish_model", version=2)
        result.add(OURS, rollout_s=time.monotonic() - begin_s)
    elif name in ("rollout", "download"):
        await pair.robot.ask("download")
    await asyncio.sleep(begin_s + condition.seconds - time.monotonic())
    end_s = time.monotonic()
    numbered, scans_s = await pair.robot.ask("commands"), await pair.camera.ask("scans")
    if has_backlog and (lost := BACKLOG_MESSAGES - await pair.robot.ask("logged")):
        result.problems.append(f"{name}: {lost} messages of the backlog have not arrived")
    if (lag_ms := await pair.air.ask("lag_ms")) > LAG_MS_MAX:
        result.problems.append(
            f"{name}: the radio of {pair.system} was {lag_ms:.0f} ms late, since the machine is busy"
        )
    commands = [
        Command(at_s, None if number is None else scans_s[min(number, len(scans_s) - 1)])
        for at_s, number in numbered
    ]
    if any(is_impossible(each, outages) for each in commands):
        result.problems.append(
            f"{name}: {pair.system} names scans that it cannot have had, so its ages are too low"
        )
    return score(commands, begin_s, end_s, outages)


def _report(name: str, by_system: dict[str, Scores], result: BenchResult) -> None:
    for system, scores in by_system.items():
        figures = scores._asdict().items()
        result.add(
            system, **{f"{name}_{key}": value for key, value in figures if value is not None}
        )
    if (ours := by_system.pop(OURS, None)) is None:
        return
    if ours.unsafe_ms:
        result.problems.append(f"{name}: flockmq drove on expired scans for {ours.unsafe_ms} ms")
    if ours.recovery_ms is not None:
        result.ratios[f"{name}_recovery_ms"] = ours.recovery_ms
    elif name == "rollout":
        result.ratios.update(
            rollout_age_p99_ms=ours.age_p99_ms, rollout_fallback_ms=ours.fallback_ms
        )
    elif name == "loss":
        best_ms = min((each.age_p99_ms for each in by_system.values()), default=None)
        result.ratios["loss_age_p99_vs_best"] = ratio(ours.age_p99_ms, best_ms)
