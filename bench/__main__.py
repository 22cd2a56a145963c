"""`python -m bench NAME [--json] [--quick] [--data FOLDER] [--against FOLDER]`: run a benchmark and show its figures.

The exit status is 1 if the benchmark found a problem and 2 if it could not run. Ctrl-C ends every process it started.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import json
import signal
import sys
from pathlib import Path
from typing import Any, Final

from rich.console import Console

from bench.common.comparison import compare
from bench.common.processes import BenchFailed
from bench.common.progress import show_steps
from bench.common.result import BenchResult, show
from flockmq_broker.base.runtime.event_loop import loop_factory

NAMES: Final = (
    "mosquitto",
    "clients",
    "chain",
    "heal",
    "memory",
    "durability",
    "broker",
    "amqtt",
    "swarm",
    "team",
    "rovers",
    "attacks",
    "infer",
    "cameras",
    "pilot",
    "export",
    "detectors",
    "lenses",
    "models",
    "together",
    "results",
    "learn",
    "backbone",
    "walkers",
    "loop",
    "radio",
    "warehouse",
    "board",
    "shift",
)
REPLAYS: Final = ("tracker", "floor")
"""The benchmarks that replay recordings, which are not part of the project."""
SPECIAL_OPTIONS: Final = {
    "data": (*REPLAYS, "shift"),
    "out": ("floor", "warehouse"),
    "seed": ("floor", "shift", "team"),
    "seconds": ("shift", "warehouse", "board", "rovers", "team"),
}
"""By option: the benchmarks that take it."""
SUITES_OF_MOSQUITTO: Final = ("clients", "broker")


async def _run(
    name: str, options: dict[str, Any], against: Path | None, rounds: int
) -> BenchResult:
    """Run a benchmark; the first signal cancels it, so that it ends its processes in bounded time."""
    task, loop = asyncio.current_task(), asyncio.get_running_loop()
    assert task is not None
    stopping: list[bool] = []

    def stop() -> None:
        if not stopping:
            stopping.append(True)
            task.cancel()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop)
    if against:
        return await compare(name, _as_arguments(options), against, rounds)
    if name in SUITES_OF_MOSQUITTO:
        name, options = "mosquitto", options | {"suite": name}
    benchmark = importlib.import_module(f"bench.benchmarks.{name}")
    showing = asyncio.create_task(show_steps())
    result: BenchResult = await benchmark.run(**options)
    showing.cancel()
    return result


def _as_arguments(options: dict[str, Any]) -> list[str]:
    """Return the command line that gives these options."""
    arguments = ["--quick"] * options["quick"] + [
        f"--only={each}" for each in options["only"] or ()
    ]
    return arguments + [f"--{key}={options[key]}" for key in SPECIAL_OPTIONS if key in options]


def main() -> int:
    """Run the benchmark named on the command line; return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("name", choices=(*NAMES, *REPLAYS))
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    parser.add_argument(
        "--quick",
        action="store_true",
        help="only check that it works; the figures mean nothing",
    )
    parser.add_argument("--only", action="append", help="measure only this system; may be repeated")
    parser.add_argument("--data", type=Path, metavar="FOLDER", help="the recordings to replay")
    parser.add_argument(
        "--out",
        type=Path,
        metavar="FILE",
        help="for floor: a file for the objects; for warehouse: for the bytecodes",
    )
    parser.add_argument(
        "--seed",
        type=int,
        help="for floor and shift: decides noise, default 0; for team: the only yard",
    )
    parser.add_argument(
        "--seconds",
        type=float,
        help="for shift, warehouse, board, rovers and team: the length of each row",
    )
    comparing = parser.add_argument_group("comparison with another checkout")
    comparing.add_argument(
        "--against", type=Path, metavar="FOLDER", help="measure its flockmq too, in turns"
    )
    comparing.add_argument(
        "--rounds", type=int, default=1, help="runs of each; the medians are shown"
    )
    arguments = parser.parse_args()
    options = {"quick": arguments.quick, "only": arguments.only}
    if arguments.name in REPLAYS:
        options["data"] = arguments.data or parser.error(f"{arguments.name} needs --data FOLDER")
    for key, names in SPECIAL_OPTIONS.items():
        if (value := getattr(arguments, key)) is not None:
            options[key] = value
            if arguments.name not in names:
                parser.error(f"--{key} is only for {', '.join(names)}")
    try:
        with asyncio.Runner(loop_factory=loop_factory()) as runner:  # as devices run
            result = runner.run(_run(arguments.name, options, arguments.against, arguments.rounds))
    except BenchFailed as error:
        sys.stderr.write(f"{arguments.name}: {error}\n")
        return 2
    except (KeyboardInterrupt, asyncio.CancelledError):
        return 130
    if arguments.json:
        sys.stdout.write(json.dumps(result.json(), indent=2) + "\n")
    else:
        show(result, Console())
    return 1 if result.problems else 0


if __name__ == "__main__":
    sys.exit(main())
