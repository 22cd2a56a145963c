"""Runs simulated fleets under random faults and reports violations. The exit status is 1 if there are any."""

from __future__ import annotations

import argparse
import contextlib
import gc
import json
import os
import platform
import sys
import time
from dataclasses import fields
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from sim.devices import simulation as devices
from sim.devices.simulator import DEVICES
from sim.find_bugs import BUGS, SEEDS, BugFinder
from sim.lives import simulation as lives
from sim.lives.simulator import LIVES
from sim.loop import simulation as loop
from sim.loop.simulator import LOOP
from sim.runs.meshes import MESHES
from sim.runs.shrink import shrink
from sim.runs.simulation import LARGE, Options
from sim.runs.sweep import SweepResult
from sim.scenarios import SCENARIOS
from sim.scene import Scene

if TYPE_CHECKING:
    from sim.runs.simulator import R, Simulator

COLLECT_AFTER: Final = 100_000
"""Allocations between two garbage collections. A fleet has millions of objects and few cycles, and the default cost a
sixth of the time (measured)."""
PROGRESS_S: Final = 60.0
"""How often a sweep prints its progress."""
SEEDS_SHOWN: Final = 12
"""How many failed seeds a sweep lists for each guarantee."""
LEVELS: Final[dict[str, tuple[Simulator[Any], Any]]] = {
    "": (MESHES, Options),
    "--devices": (DEVICES, devices.Options),
    "--lives": (LIVES, lives.Options),
    "--loop": (LOOP, loop.Options),
}
"""By its flag: each kind of simulation, and the class of its options."""


def main() -> int:
    """Run the command line."""
    gc.set_threshold(COLLECT_AFTER)
    arguments = _parser().parse_args()
    has_whole_devices = arguments.find or arguments.level in {"--devices", "--lives"}
    if has_whole_devices and sys.flags.hash_randomization:
        # Unlike the mesh, a whole device may go through a set of strings, whose order depends on this variable.
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})  # noqa: S606 - this program
    simulator = LEVELS[arguments.level][0]
    try:
        if arguments.find:
            return _find(arguments.find, arguments.seed, arguments.seeds or SEEDS)
        if arguments.scenario:
            return _scenario(arguments.scenario, arguments.seed, as_json=arguments.json)
        if arguments.sweep is not None:
            return _sweep(simulator, _options(arguments), arguments)
        return _run_seed(simulator, _options(arguments), arguments)
    except ValueError as error:
        print(error, file=sys.stderr)
        return 2


def _run_seed(simulator: Simulator[R], options: object, arguments: argparse.Namespace) -> int:
    began_s, cpu_began_s = time.monotonic(), time.process_time()
    result = simulator.simulate(options)
    wall = _wall(began_s, cpu_began_s)
    if result.violations and arguments.shrink:
        result = shrink(simulator, result)
    if arguments.json:
        print(json.dumps(simulator.as_json(result, wall), indent=2))
    else:
        print(simulator.as_text(result, wall))
    return 1 if result.violations else 0


def _wall(began_s: float, cpu_began_s: float) -> dict[str, Any]:
    return {
        "seconds": round(time.monotonic() - began_s, 2),
        "cpu_seconds": round(time.process_time() - cpu_began_s, 2),
        "python": platform.python_version(),
        "machine": platform.machine(),
    }


def _scenario(name: str, seed: int, *, as_json: bool) -> int:
    """Run a scenario, or all of them."""
    if name != "all" and name not in SCENARIOS:
        raise ValueError(f"unknown scenario {name!r}; choose all, {', '.join(SCENARIOS)}")
    rows = []
    for each in SCENARIOS if name == "all" else [name]:
        scene = Scene(seed)
        SCENARIOS[each].run(scene)
        rows.append(
            {
                "scenario": each,
                "seed": seed,
                "rule": SCENARIOS[each].RULE,
                "failures": scene.failures,
                "timelines": scene.timelines(),
            }
        )
        if not as_json:
            print(f"{each}: {'FAILED' if scene.failures else 'holds'}: {SCENARIOS[each].RULE}")
            print("".join(f"  {failure}\n" for failure in scene.failures), end="", flush=True)
    if as_json:
        print(json.dumps(rows, indent=2))
    return 1 if any(row["failures"] for row in rows) else 0


def _find(names: str, first: int, seeds: int) -> int:
    """Search some seeds for planted bugs. Fail if one is missed, or if a run fails for another reason."""
    bugs = BUGS if names == "all" else devices.chosen(names, BUGS, "bug")
    finder, found = BugFinder(range(first, first + seeds)), 0
    for bug in bugs:
        if find := finder.find(bug):
            found += 1
            row = find.violation
            print(f"{bug}: seed {find.seed} finds {row.guarantee}: {row.device}", flush=True)
        else:
            print(f"{bug}: NOT FOUND", flush=True)
    for reason in finder.rejected:
        print(reason)
    print(f"seeds {first} to {first + seeds - 1} find {found} of {len(bugs)} bugs")
    return 1 if found < len(bugs) or finder.rejected else 0


def _sweep(simulator: Simulator[R], options: object, arguments: argparse.Namespace) -> int:
    """Run seed after seed until the time or the seeds are used up, or Ctrl-C. Then report what never happened."""
    began_s, cpu_began_s = time.monotonic(), time.process_time()
    done, progress_s = SweepResult(simulator), 0.0
    with contextlib.suppress(KeyboardInterrupt):
        for seed in count(arguments.seed):
            passed_s = time.monotonic() - began_s
            if 0 < arguments.sweep < passed_s or done.seeds == arguments.seeds:
                break
            if not arguments.json and passed_s >= progress_s:
                print(
                    f"seed {seed} after {passed_s:.0f} s: {done.seeds} done, {len(done.failed)} failed",
                    flush=True,
                )
                progress_s = passed_s + PROGRESS_S
            one = done.run(options, seed)
            if one.violations and arguments.shrink:
                print(simulator.as_text(shrink(simulator, one), {"seconds": "?"}), flush=True)
            elif one.violations and not arguments.json:
                broken = {row.guarantee: row for row in reversed(one.violations)}
                print(f"seed {seed} breaks: {', '.join(broken)}")
                for row in broken.values():
                    print(f"  {row.guarantee}: {row.device}: {row.text}", flush=True)
    wall = _wall(began_s, cpu_began_s)
    if arguments.json:
        report = {
            "seeds": done.seeds,
            "failed": [result.options.seed for result in done.failed],
            "lacking": done.never_happened,
            "counts": dict(sorted(done.counts.items())),
            "wall": wall,
        }
        print(json.dumps(report, indent=2))
    else:
        print(f"{done.seeds} seeds, {len(done.failed)} failed, {wall['cpu_seconds']:.0f} s of CPU")
        for guarantee, seeds in done.failed_by_guarantee.items():
            print(f"  {guarantee}: {len(seeds)}, such as {' '.join(map(str, seeds[:SEEDS_SHOWN]))}")
        for line in simulator.summary(done.counts):
            print(line)
        print(f"never happened: {', '.join(done.never_happened) or 'nothing that should have'}")
    return 1 if done.failed or done.never_happened else 0


def _options(arguments: argparse.Namespace) -> object:
    """Return the options of a run, with the defaults of its kind.

    Raises:
        ValueError: An option belongs to another kind.
    """
    names = {level: {each.name for each in fields(kind)} for level, (_, kind) in LEVELS.items()}
    known, level = set().union(*names.values()), arguments.level
    given = {name: value for name in known if (value := getattr(arguments, name)) is not None}
    if foreign := min(given.keys() - names[level], default=""):
        needed = " or ".join(each for each in LEVELS if foreign in names[each])
        how = f"does not go with {level}" if level else f"needs {needed}"
        raise ValueError(f"--{foreign} {how}")
    if not level and given.get("nodes", 0) >= LARGE:
        given = {"degree": 6, "rate": 10.0} | given
    return LEVELS[level][1](**given)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m sim", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, default=1)
    add("--nodes", type=int, help="number of devices")
    add("--seconds", type=float, help="virtual seconds with faults")
    add("--faults", help="swarm (the seed selects them), none, or a comma-separated list")
    add("--plant", help="inject a known bug; an unknown name lists them")
    add("--json", action="store_true")
    add(
        "--sweep",
        type=float,
        metavar="SECONDS",
        help="run seed after seed, starting at --seed, for this long; 0: until Ctrl-C",
    )
    add("--seeds", type=int, help="end a sweep after so many seeds")
    add("--no-shrink", dest="shrink", action="store_false")
    add("--log", action="store_true", default=None, help="print the whole story; not for meshes")
    add = parser.add_mutually_exclusive_group().add_argument
    for flag, text in (
        ("--devices", "simulate whole devices, with clients and a hub"),
        ("--lives", "simulate months of a fleet's life, and check that all devices agree"),
        ("--loop", "simulate robots that obey their devices, and check them against ground truth"),
    ):
        add(flag, dest="level", action="store_const", const=flag, default="", help=text)
    add(
        "--find",
        metavar="BUGS",
        help=f"search {SEEDS} seeds for planted bugs of replication: all, or a comma-separated list",
    )
    add = parser.add_argument_group("meshes").add_argument
    add("--degree", type=int, help="links per device; default 4, or 6 for large fleets")
    add("--rate", type=float, help="publishes per second; default 30, or 10 for large fleets")
    add(
        "--plain",
        action="store_true",
        default=None,
        help="publish only reliable messages of 100 bytes",
    )
    add("--scenario", help="run a scenario: rule_01 to rule_14, wrong_clock, or all")
    add = parser.add_argument_group("whole devices").add_argument
    add("--clients", help="swarm (the seed selects them), or a comma-separated list of roles")
    add("--checks", help="all, or a comma-separated list")
    add = parser.add_argument_group("lives").add_argument
    add("--releases", help="those that devices run, such as 0.17.0,present; default: present")
    return parser


if __name__ == "__main__":
    sys.exit(main())
