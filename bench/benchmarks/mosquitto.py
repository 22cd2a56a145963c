"""`mosquitto`: compares devices with Mosquitto as brokers for MQTT clients. `SUITES` has three sets of rows.

- `mosquitto` has publishers at QoS 1 and full speed, each with a subscriber of its own.
- `clients` uses paho and Mosquitto's own clients, at one broker and across three in a row, where Mosquitto bridges.
- `broker` uses minimal clients, so that the broker sets the pace. It includes amqtt.

Payloads have 120 to 130 bytes. A device is `flockmq run` with default settings, so it syncs its disk before it
acknowledges; put the directory for temporary files on a real disk. Mosquitto has no persistence and no queue limits.
So `one_client` also has the peers that write each message to the disk. Some rows measure amqtt's port beside the own.
Mosquitto keeps Nagle's algorithm for throughput, and switches it off for latency, since each is its better setting.
Each row has brokers of its own, whose windows alternate, and figures are medians over the windows. Lost, duplicated and
reordered messages fail the run.

With paho, the sync bounds the throughput: paho waits after 20 unacknowledged messages, and a device acknowledges them
when they are synced, 1 ms later. A minimal Python broker with a device's guarantees, but no permissions, sessions or
repairs, only equals Mosquitto's latency and carries 0.9 to 1.4 times its messages.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.brokers.default_brokers import AMQTT_PORT, SYNCING_PEERS, Setup, start_brokers
from bench.brokers.workloads import c_clients, client_pairs, paho, raw_client
from bench.common.figures import median
from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from bench.brokers.default_brokers import Ends
    from bench.brokers.workloads import Window

__all__ = ["SUITES", "run"]

WINDOWS: Final = 5
QUICK_MESSAGES: Final = 200
_FEWER: Final = {"amqtt": 20, "mosquitto_saving": 4, "nats_syncing": 8}
"""Factor by which a slow broker gets fewer messages, so that its windows are no longer than the others'."""


class Row(NamedTuple):
    """One row of the comparison."""

    workload: Callable[[Processes, Ends], Awaitable[Window]]
    messages: int
    """Of all publishers together, in one window."""
    setup: Setup = Setup()
    systems: tuple[str, ...] = ("flockmq", "mosquitto")


_THREE: Final = Setup(length=3)
_BOTH_PORTS: Final = ("flockmq", AMQTT_PORT, "mosquitto")
_ALL: Final = ("flockmq", "mosquitto", "amqtt")
SUITES: Final = {
    "mosquitto": {
        "one_client": Row(
            partial(client_pairs, publishers=1), 20_000, systems=(*_BOTH_PORTS, *SYNCING_PEERS)
        ),
        "hundred_clients": Row(partial(client_pairs, publishers=100), 50_000, systems=_BOTH_PORTS),
        "hundred_clients_unsynced": Row(
            partial(client_pairs, publishers=100), 50_000, Setup(durability="process")
        ),
    },
    "clients": {
        "one_p50": Row(partial(paho, rate=200), 300, Setup(no_delay=True), systems=_BOTH_PORTS),
        "row_p50": Row(partial(paho, rate=200), 300, Setup(length=3, no_delay=True)),
        "one_paho": Row(paho, 3_000, systems=_BOTH_PORTS),
        "row_paho": Row(paho, 3_000, _THREE),
        "row_paho_250": Row(partial(paho, unacknowledged_max=250), 3_000, _THREE),
        "one_websocket": Row(
            partial(paho, transport="websockets"), 3_000, Setup(has_websocket=True)
        ),
        "one_c_clients": Row(c_clients, 10_000),
        "row_c_clients": Row(c_clients, 10_000, _THREE),
    },
    "broker": {
        "qos0": Row(partial(raw_client, qos=0), 100_000, systems=_ALL),
        "qos1": Row(partial(raw_client, qos=1), 50_000, systems=_ALL),
        "fanout10": Row(partial(raw_client, qos=1, subscribers=10), 12_000, systems=_ALL),
        # The topics of a very large house.
        "many_filters": Row(
            partial(raw_client, qos=0, topics=20_000, subscriptions=10_000), 60_000
        ),
        # More topics than any broker caches, so that each message is matched again.
        "uncached_topics": Row(
            partial(raw_client, qos=0, topics=60_000, subscriptions=10_000), 60_000
        ),
    },
}


async def run(
    *, quick: bool = False, only: list[str] | None = None, suite: str = "mosquitto"
) -> BenchResult:
    """Measure each row of a suite for all its brokers, or for those in `only`."""
    result = BenchResult(suite)
    for title, row in in_parts(SUITES[suite].items()):
        async with Processes() as processes:
            windows = {}
            for name in (each for each in row.systems if not only or each in only):
                ends = await start_brokers(processes, name, row.setup)
                if isinstance(ends, str):
                    result.add(name, missing=ends)
                else:
                    windows[name] = await row.workload(processes, ends)
            try:
                measured = await _alternate(
                    windows, *((QUICK_MESSAGES, 1) if quick else (row.messages, WINDOWS))
                )
            except BenchFailed as error:
                result.problems.append(f"{title}, {error}")
            else:
                _report(result, title, measured)
    return result


async def _alternate(
    windows: dict[str, Window], count: int, rounds: int
) -> dict[str, dict[str, float]]:
    """Return the medians of each system's figures. One more round warms up."""
    measured: dict[str, list[dict[str, float]]] = {name: [] for name in windows}
    for number in in_parts(range(rounds + 1), "window"):
        for name in list(windows)[:: -1 if number % 2 else 1]:
            try:
                measured[name].append(await windows[name](count // _FEWER.get(name, 1)))
            except BenchFailed as error:
                raise BenchFailed(f"{name}: {error}") from None
    return {
        name: {key: median([each[key] for each in rest]) for key in first}
        for name, (first, *rest) in measured.items()
    }


def _report(result: BenchResult, title: str, measured: dict[str, dict[str, float]]) -> None:
    for name, figures in measured.items():
        result.add(name, **{f"{title}_{key}": value for key, value in figures.items()})
    first = {name: next(iter(figures.values())) for name, figures in measured.items()}
    peers = {name: value for name, value in first.items() if not name.startswith("flockmq")}
    if peers.keys() >= set(SYNCING_PEERS):  # a peer that is missing might be the best
        peers["best_syncing"] = max(peers[name] for name in SYNCING_PEERS)
    for name, row in (("flockmq", title), (AMQTT_PORT, f"{title}_at_amqtt")):
        if name in first:
            result.ratios |= {
                f"{row}_vs_{peer}": first[name] / value for peer, value in peers.items()
            }
