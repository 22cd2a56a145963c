"""`rovers`: measures what a swarm of equal rovers on one access point costs (`bench/rovers/`).

Each rover's agent plays the workload of `workload.py`, and each flockmq device runs the model of `deploy/swarm`.
`--only` chooses rows, and `--seconds` the length of a window.

| row | system |
|---|---|
| `flockmq-N` | N devices with mutual TLS, mDNS and amqtt, each in a network namespace. Needs root |
| `mosquitto-N` | the agents as clients of a wired Mosquitto, with mutual TLS. Needs root |
| `zenoh-N` | the agents as peers that are all linked, with mutual TLS. Needs root |
| `virtual-N` | the devices on virtual time, with TCP modelled, on any machine; delays up to 12 rovers |
| `limit-N` | computed: one packet to each other rover for each step with news, with 40 bytes a message |

With `-relays`, as in `flockmq-10-relays`, two rovers serve as relays. With `-tuned`, as in `zenoh-5-tuned`, TCP on
every machine of a real row may retransmit after 5 ms instead of 200.

Rows that end in `-death`, `-split` or `-return` put a real swarm through a fault of six windows. They have their own
workload and figures, which `bench/rovers/faults/` describes, and one more system: `bridged`, a Mosquitto on each rover.

| figure | meaning |
|---|---|
| `links` | the pairs of rovers that exchange packets |
| `packets_s`, `kb_s` | IP packets of the whole swarm, with TCP's acknowledgements |
| `airtime` | the share of time for which they hold the channel, by the model in `bench/warehouse/airtime.py` |
| `cpu_percent` | of one core: a device with its model's worker, the broker, or a peer with its agent |
| `syncs_s`, `results_s` | a device's syncs for acknowledgements, and the fewest results that an agent got |
| `clean_…`, `loss_…` | from an agent's report to another agent, while that path loses no packet, or a tenth |
| `fades_…` | the same while each rover's radio fails for 50 ms, once a second |
| `silent_gap_ms` | the longest such delay while the link between the first two rovers is silent |

Packets are dropped without a shared channel, so the delays do not show congestion. A missing obstacle is a problem.
Real devices need a core for every five, or for every three on a slow machine. On an overloaded machine they send
more, and their delays show only the wait for a core.
"""

from __future__ import annotations

from typing import Final

from bench.common.processes import BenchFailed, Processes
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.rovers import lab
from bench.rovers.row import FAULTS, Row
from bench.rovers.traffic import limit
from bench.systems.mosquitto import Mosquitto
from bench.systems.zenoh import Zenoh

__all__ = ["run"]

SECONDS: Final = 10.0
WARM_S: Final = 8.0
"""The time in which trees form, devices mute what they do not read, and links are measured."""
ROWS: Final = (
    *("flockmq-5", "virtual-5", "mosquitto-5", "zenoh-5", "limit-5", "virtual-8", "flockmq-9"),
    *("flockmq-10", "flockmq-10-relays", "virtual-10", "virtual-10-relays"),
    *("mosquitto-10", "zenoh-10", "limit-10", "virtual-11", "virtual-12", "virtual-17-relays"),
    *("virtual-20", "virtual-20-relays", "mosquitto-20", "zenoh-20", "limit-20"),
    *("flockmq-5-tuned", "mosquitto-5-tuned", "zenoh-5-tuned"),
    *(
        f"{system}-5-{fault}"
        for fault in FAULTS
        for system in ("flockmq", "mosquitto", "bridged", "zenoh")
    ),
)
QUICK_ROWS: Final = ("virtual-3", "limit-3")
RATIOS: Final = {
    "packets_5_s": ("flockmq-5", "packets_s"),
    "loss_5_p99_ms": ("flockmq-5", "loss_moved_p99_ms"),
    "packets_10_s": ("flockmq-10", "packets_s"),
    "kb_10_s": ("flockmq-10", "kb_s"),
    "airtime_10": ("flockmq-10", "airtime"),
    "cpu_10_percent": ("flockmq-10", "cpu_percent"),
    "loss_10_moved_p99_ms": ("flockmq-10", "loss_moved_p99_ms"),
    "loss_10_new_p99_ms": ("flockmq-10", "loss_new_p99_ms"),
    "silent_gap_ms": ("flockmq-10", "silent_gap_ms"),
    "silent_relays_gap_ms": ("flockmq-10-relays", "silent_gap_ms"),
    "airtime_20_relays": ("virtual-20-relays", "airtime"),
}
"""By figure that has a target: its row, and its name there."""


async def run(
    *, quick: bool = False, only: list[str] | None = None, seconds: float = SECONDS
) -> BenchResult:
    """Measure all rows, or those in `only`."""
    rows = {name: Row.parse(name) for name in only or (QUICK_ROWS if quick else ROWS)}
    if not 2 <= seconds <= 60:
        raise BenchFailed("--seconds must be from 2 to 60")
    result = BenchResult("rovers")
    for name, row in in_parts(rows.items()):
        if row.system == "limit":
            result.add(name, **limit(row.size))
        elif reason := _missing(row):
            result.add(name, **{"lost" if row.variant in FAULTS else "packets_s": reason})
        else:
            await _measure(result, name, *((2, 2) if quick else (WARM_S, seconds)))
    for ratio, (name, figure) in RATIOS.items():
        if isinstance(value := result.systems.get(name, {}).get(figure), float):
            result.ratios[ratio] = value
    return result


def _missing(row: Row) -> str | None:
    """Return why a row cannot be measured here; None if it can."""
    if row.system == "virtual":
        return None
    mosquitto = Mosquitto().missing()
    peers = {"mosquitto": mosquitto, "bridged": mosquitto, "zenoh": Zenoh().missing()}
    return lab.missing() or peers.get(row.system)


async def _measure(result: BenchResult, name: str, warm_s: float, seconds: float) -> None:
    async with Processes() as processes:
        figures = await processes.run_module(
            "bench.rovers.measure",
            name=name,
            warm_s=warm_s,
            seconds=seconds,
            folder=str(processes.path),
        )
    if missing := figures.pop("missing", 0):
        result.problems.append(f"{name}: {missing} obstacles have not reached a rover")
    if figures.get("results_s") == 0:
        result.problems.append(f"{name}: an agent has got no result of its model")
    result.add(name, **figures)
