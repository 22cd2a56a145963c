"""`mosquitto`: the README's comparison of one device with Mosquitto, in three rows.

Publishers send payloads of 130 bytes at QoS 1 and at full speed, each to a subscriber of its own, and leave at most 20
messages unacknowledged. The rows are one publisher, a hundred, and a hundred with `durability = "process"`. That
setting is the nearest to Mosquitto, which acknowledges from memory; the device still writes each message first.

The device is `flockmq run` with default settings. Mosquitto has no persistence and no queue limits. It keeps Nagle's
algorithm, its default, without which it carries a third less here. Each row has brokers of its own, whose windows
alternate, and figures are medians over the windows. Lost, duplicated and reordered messages fail the run. Put the
directory for temporary files on a real disk.
"""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

from bench.brokers.brokers import PlainBroker, start_mosquitto
from bench.brokers.measured_broker import MeasuredBroker
from bench.common.figures import median, ratio
from bench.common.processes import BenchFailed, Processes, free_port
from bench.common.result import BenchResult

__all__ = ["ROWS", "run"]

WINDOWS: Final = 5
QUICK_MESSAGES: Final = 200


class Row(NamedTuple):
    """One row of the comparison."""

    publishers: int
    durability: str
    messages: int
    """Of all publishers together, in one window."""


ROWS: Final = {
    "one client": Row(1, "power", 20_000),
    "a hundred clients": Row(100, "power", 50_000),
    'a hundred clients, durability = "process"': Row(100, "process", 50_000),
}


async def _flockmq(processes: Processes, row: Row) -> PlainBroker:
    port, config = free_port(), processes.directory("flockmq") / "device.toml"
    config.write_text(
        f'device = "bench"\n[broker]\nport = {port}\n[store]\ndurability = "{row.durability}"\n'
    )
    command = [sys.executable, "-P", "-m", "flockmq", "run", "--config", str(config)]
    return PlainBroker(await processes.start_program("flockmq", command, port), port)


async def _mosquitto(processes: Processes, _row: Row) -> PlainBroker:
    broker = await start_mosquitto(processes, no_delay=False)
    if isinstance(broker, str):
        raise BenchFailed(broker)
    return broker


_BROKERS: Final = {"flockmq": _flockmq, "mosquitto": _mosquitto}


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure each row for both brokers, or for those in `only`."""
    result = BenchResult("mosquitto")
    names = [name for name in _BROKERS if not only or name in only]
    for title, row in ROWS.items():
        count, windows = (QUICK_MESSAGES, 1) if quick else (row.messages, WINDOWS)
        async with Processes() as processes:
            brokers = [await _start(processes, name, row) for name in names]
            for window in range(windows + 1):  # the first warms up
                for each in brokers[:: -1 if window % 2 else 1]:
                    await each.full_speed(result, each.name, warm=not window, count=count)
        figures = {name: median(all_) for each in brokers for name, all_ in each.figures.items()}
        result.add(title, **figures)
        result.ratios[title] = ratio(figures.get("flockmq_per_s"), figures.get("mosquitto_per_s"))
    return result


async def _start(processes: Processes, name: str, row: Row) -> MeasuredBroker:
    broker = await _BROKERS[name](processes, row)
    clients = await processes.start_role(
        f"clients of {name}",
        "bench.brokers.client_pairs:ClientPairs",
        port=broker.port,
        publishers=row.publishers,
    )
    return MeasuredBroker(name, broker, clients)
