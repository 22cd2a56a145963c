"""`mqtt5`: measures what MQTT 5 costs, and whether clients of MQTT 3.1.1 pay for it.

Compares `flockmq broker` with release 0.1.0, which has only MQTT 3.1.1, and with Mosquitto. As in `broker`, a publisher
sends payloads of 130 bytes at full speed to one subscriber, at QoS 0 and 1: with MQTT 3.1.1, with MQTT 5, and with MQTT
5 and five user properties. One of these is a trace id that differs in each message, because a broker may cache
properties that repeat.

Windows alternate, and their order is reversed in each round. Ratios are medians over the rounds. CPU time is the
broker's alone. Memory is what idle clients add to a new process. Lost, duplicated or reordered messages fail the run.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from bench.brokers.brokers import BROKERS
from bench.brokers.measured_broker import MeasuredBroker
from bench.brokers.release import start_broker, start_release
from bench.common.figures import median, ratio
from bench.common.processes import Processes
from bench.common.result import BenchResult
from flockmq_agent.apps.demo.measure.procfs import rss_mb

__all__ = ["run"]

FLOCKMQ: Final = "flockmq"
RELEASE: Final = "release 0.1.0"
MOSQUITTO: Final = "mosquitto"
_BROKERS: Final = {
    FLOCKMQ: start_broker,
    RELEASE: start_release,
    MOSQUITTO: BROKERS["mosquitto"],
}
_LOADS: Final[dict[str, dict[str, Any]]] = {
    "mqtt311": {},
    "mqtt5": {"mqtt5": True},
    "properties": {"mqtt5": True, "user_properties": True},
}
_FEWER: Final = {MOSQUITTO: 4}
"""Factor by which a slower broker gets fewer messages, so that its windows are no longer than the others'."""
_MEASURED: Final = (
    (RELEASE, "mqtt311"),
    (FLOCKMQ, "mqtt311"),
    (FLOCKMQ, "mqtt5"),
    (FLOCKMQ, "properties"),
    (MOSQUITTO, "mqtt5"),
)
_RATIOS: Final = {
    "cpu_vs_release": ((FLOCKMQ, "mqtt311", "cpu_us"), (RELEASE, "mqtt311", "cpu_us")),
    "vs_mqtt311": ((FLOCKMQ, "mqtt5", "per_s"), (FLOCKMQ, "mqtt311", "per_s")),
    "properties_vs_mqtt311": ((FLOCKMQ, "properties", "per_s"), (FLOCKMQ, "mqtt311", "per_s")),
    "vs_mosquitto": ((FLOCKMQ, "mqtt5", "per_s"), (MOSQUITTO, "mqtt5", "per_s")),
}
"""The numerator and denominator of each ratio, by its name without the QoS prefix."""


@dataclass(frozen=True, slots=True)
class Mqtt5Plan:
    """The number of rounds, messages and idle clients."""

    rounds: int = 15
    messages: tuple[int, int] = (50_000, 8_000)
    """Messages per window, at QoS 0 and at QoS 1."""
    idle_clients: int = 500


QUICK: Final = Mqtt5Plan(rounds=1, messages=(2_000, 2_000), idle_clients=20)
_FIRST_CLIENTS: Final = 10
"""Idle clients that connect before the first memory reading, since the first clients make the process load code."""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all brokers, or those in `only`."""
    plan = QUICK if quick else Mqtt5Plan()
    result = BenchResult("mqtt5")
    async with Processes() as processes:
        candidates = await MeasuredBroker.start_all(processes, _BROKERS, only, result)
        for number in range(plan.rounds + 1):  # the first warms up
            measured = _MEASURED[:: -1 if number % 2 else 1]
            for qos, count in enumerate(plan.messages):
                for name, load in measured:
                    if name in candidates:
                        await candidates[name].full_speed(
                            result,
                            f"{load}_qos{qos}",
                            warm=not number,
                            count=count // _FEWER.get(name, 1),
                            qos=qos,
                            **_LOADS[load],
                        )
    for candidate in candidates.values():
        candidate.report(result)
    _compare(result, candidates)
    if FLOCKMQ in candidates:
        await _memory(result, plan.idle_clients)
    return result


def _compare(result: BenchResult, candidates: dict[str, MeasuredBroker]) -> None:
    """Compare the windows of each round."""
    for name, compared in _RATIOS.items():
        for qos in (0, 1):
            ours, theirs = (
                candidates[system].figures[f"{load}_qos{qos}_{unit}"]
                if system in candidates
                else []
                for system, load, unit in compared
            )
            ratios = [mine / other for mine, other in zip(ours, theirs, strict=False) if other]
            result.ratios[f"qos{qos}_{name}"] = median(ratios) if ratios else None


async def _memory(result: BenchResult, clients: int) -> None:
    """Measure the memory that idle clients of each MQTT version add to a new broker process."""
    added: dict[str, float] = {}
    for version in ("mqtt311", "mqtt5"):
        async with Processes() as processes:
            candidate = await MeasuredBroker.start(
                processes, version, await start_broker(processes)
            )
            sizes_mb = []
            for count in (_FIRST_CLIENTS, clients):
                await candidate.load.ask("idle_clients", count=count, mqtt5=version == "mqtt5")
                sizes_mb.append(rss_mb({candidate.broker.pid}) or 0.0)
        added[version] = sizes_mb[1] - sizes_mb[0]
        result.add(FLOCKMQ, **{f"{version}_idle_clients_mb": added[version]})
    result.ratios["idle_clients_vs_mqtt311"] = ratio(added["mqtt5"], added["mqtt311"])
