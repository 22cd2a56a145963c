"""`broker`: compares one device, used as a plain MQTT broker, with Mosquitto and stock amqtt.

Publishes payloads of 130 bytes through raw sockets: at full speed with QoS 0, with QoS 1, and with QoS 1 to ten
subscribers; then latency at 500 messages a second; and the cost of a publish with 10 and with 10,000 subscriptions that
do not match. Windows of the brokers alternate, and ratios of latencies are medians over the windows. CPU time is
the broker's alone. Lost, duplicated or reordered messages fail the run.

Why the latency misses its target: at QoS 1 a device takes 45 us from read to write, of which 15 us are the mesh's
intake and 8 us the routing, and then 110 us to end the turn: it seals a bundle (50 us), stores it (25 us) and checks
what is due. QoS 1 requires the store, and a neighbour may request the bundle. Compiled code takes a third of the
CPU time per message, but a single message is hardly faster: after a pause of 2 ms all code is cold, and read to
write takes 30 us at QoS 0 either way, instead of 9 us warm. Larger pages, or one library instead of 120, changed
this by less than a tenth.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from bench.brokers.brokers import BROKERS
from bench.brokers.measured_broker import MeasuredBroker
from bench.common.figures import median, percentile, ratio
from bench.common.processes import Processes
from bench.common.result import BenchResult, Figure

__all__ = ["run"]

_SLOW: Final = {"amqtt": 20}
"""Factor by which a slow broker gets fewer messages, so that its windows are no longer than the others'."""


@dataclass(frozen=True, slots=True)
class BrokerPlan:
    """The number of windows, and of messages in each kind of window."""

    windows: int = 5
    qos0: int = 200_000
    qos1: int = 100_000
    fan_out: int = 12_000
    paced: int = 600
    matched: int = 60_000
    subscriptions: int = 10_000


QUICK: Final = BrokerPlan(
    windows=1, qos0=2_000, qos1=2_000, fan_out=400, paced=50, matched=2_000, subscriptions=2_000,
)  # fmt: skip
RATE: Final = 500.0
SUBSCRIPTIONS_MIN: Final = 10
TOPICS: Final = 20_000
"""Distinct topics in the matching test: more than any broker caches, so that each publish is matched again."""


def _message_count(candidate: MeasuredBroker, count: int) -> int:
    """Return the number of messages to send to a broker."""
    return max(100, count // _SLOW.get(candidate.name, 1))


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure all brokers, or those in `only`."""
    plan = QUICK if quick else BrokerPlan()
    result = BenchResult("broker")
    async with Processes() as processes:
        started = await MeasuredBroker.start_all(processes, BROKERS, only, result)
        candidates = list(started.values())
        await _throughput(result, candidates, plan)
        await _latency(result, candidates, plan)
        await _matching(result, candidates, plan)
    for candidate in candidates:
        candidate.report(result)
    _compare(result)
    _compare_latencies(result, {candidate.name: candidate.figures for candidate in candidates})
    return result


async def _throughput(
    result: BenchResult, candidates: list[MeasuredBroker], plan: BrokerPlan
) -> None:
    for window in range(plan.windows + 1):  # the first warms up
        for candidate in candidates:
            for figure, qos, count, subscribers in (
                ("qos0", 0, plan.qos0, 1),
                ("qos1", 1, plan.qos1, 1),
                ("fanout10", 1, plan.fan_out, 10),
            ):
                message_count = _message_count(candidate, count) // (1 if window else 10)
                await candidate.full_speed(result, figure, warm=not window, qos=qos, count=message_count,
                                           subscribers=subscribers)  # fmt: skip


async def _latency(result: BenchResult, candidates: list[MeasuredBroker], plan: BrokerPlan) -> None:
    for window in range(plan.windows):
        for qos in (0, 1):
            for candidate in candidates[:: -1 if window % 2 else 1]:
                answer = await candidate.load.ask("paced", qos=qos, count=plan.paced, rate=RATE)
                if answer["problem"]:
                    result.problems.append(
                        f"{candidate.name}, paced at QoS {qos}: {answer['problem']}"
                    )
                for percent in (50, 99):
                    found = percentile(answer["latencies_ms"], percent)
                    candidate.figures[f"qos{qos}_p{percent}_ms_{RATE:.0f}"].append(found)


async def _matching(
    result: BenchResult, candidates: list[MeasuredBroker], plan: BrokerPlan
) -> None:
    """Measure the cost of a publish by number of subscriptions; amqtt would take minutes."""
    candidates = [candidate for candidate in candidates if candidate.name not in _SLOW]
    added = 0
    for subscriptions in (SUBSCRIPTIONS_MIN, plan.subscriptions):
        for candidate in candidates:
            await candidate.load.ask("subscriptions", count=subscriptions - added)
        added = subscriptions
        for _ in range(plan.windows):
            for candidate in candidates:
                figure = f"subscriptions_{subscriptions}"
                await candidate.full_speed(result, figure, qos=0, count=plan.matched, topics=TOPICS)


def _compare(result: BenchResult) -> None:
    def figure(system: str, name: str) -> float | None:
        value: Figure = result.systems.get(system, {}).get(name)
        return value if isinstance(value, float) else None

    def compared(name: str, against: str, ours: str = "flockmq") -> float | None:
        return ratio(figure(ours, name), figure(against, name))

    for ours, prefix in (("flockmq", ""), ("flockmq, compiled", "compiled_")):
        for name in ("qos0", "qos1", "fanout10"):
            found = compared(f"{name}_per_s", "mosquitto", ours)
            result.ratios[f"{prefix}{name}_vs_mosquitto"] = found
        result.ratios[f"{prefix}qos0_vs_amqtt"] = compared("qos0_per_s", "amqtt", ours)
    few, many = [
        value
        for name, value in result.systems.get("flockmq", {}).items()
        if name.startswith("subscriptions_") and name.endswith("_cpu_us")
    ] or [None, None]
    assert not isinstance(few, str)
    assert not isinstance(many, str)
    result.ratios["trie_10000_vs_10"] = ratio(many, few)


def _compare_latencies(result: BenchResult, figures: dict[str, dict[str, list[float]]]) -> None:
    """Compare the medians at RATE window by window, for each QoS; the ratio is the worse of the two."""
    for name, ours in (
        ("p50_vs_mosquitto_500", "flockmq"),
        ("compiled_p50_vs_mosquitto_500", "flockmq, compiled"),
    ):
        found = []
        for qos in (0, 1):
            rows = [
                figures.get(row, {}).get(f"qos{qos}_p50_ms_{RATE:.0f}", [])
                for row in (ours, "mosquitto")
            ]
            ratios = [mine / other for mine, other in zip(*rows, strict=False)]
            if ratios:
                found.append(median(ratios))
                result.ratios[f"{name}_qos{qos}"] = found[-1]
        result.ratios[name] = max(found, default=None)
