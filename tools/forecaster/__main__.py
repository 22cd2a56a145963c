"""Builds and measures the forecasters.

`python -m tools.forecaster make` simulates, trains, builds the shipped models and measures them; `python -m
tools.forecaster measure` only measures the models of the last `make`.
"""

import argparse
import time
from pathlib import Path

import numpy as np
import torch

from flockmq.features.offloading.cutting.stages import StagePlan, cut
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy, StageRequirements
from flockmq_agent.models.packages.package import read_package, write_package
from tools.forecaster.building import build_int8
from tools.forecaster.cities import (
    HELD_OUT_SECONDS,
    HELD_OUT_SEEDS,
    TRAIN_SECONDS,
    TRAIN_SEEDS,
    Series,
    read_trace,
    simulate,
    windows,
)
from tools.forecaster.measuring import runner
from tools.forecaster.network import Forecaster, alone_rows
from tools.forecaster.report import held_out_table, trace_table
from tools.forecaster.training import Recipe, draw, train

DATA = Path(__file__).parents[2] / "agent/flockmq_agent/apps/traffic"
SEED = 1
CALIBRATION_WINDOWS = 2000

# The first version is trained on little data; the second is the one to deploy.
RECIPES = {
    "forecaster-1": Recipe(cities=4, stride_s=9, epochs=2),
    "forecaster-2": Recipe(cities=24, stride_s=5, epochs=8),
    "forecaster-small-1": Recipe(cities=24, stride_s=5, epochs=8, width=24),
    "alone": Recipe(cities=24, stride_s=5, epochs=8, alone=True),
}
SHIPPED = ("forecaster-1", "forecaster-2", "forecaster-small-1")
IN_STAGES = "forecaster-2"
CUTS = ("layer1", "layer4")
STAGES = (
    StagePlan("see", StageRequirements(sensor=True)),
    StagePlan("encode"),
    StagePlan("forecast"),
)
"""Stages for a camera, a gateway and a traffic light. The tensors between them have 11,136 and 384 bytes."""
TASK = "vehicles standing per approach in 30 s"


def make(work: Path, threads: int, names: list[str]) -> None:
    """Simulate, train and build. Models that do not ship are left in the work folder."""
    for name in names:
        recipe = RECIPES[name]
        began = time.monotonic()
        cities = [simulate(seed, TRAIN_SECONDS, work) for seed in TRAIN_SEEDS[: recipe.cities]]
        series = windows(cities, recipe.stride_s)
        model = train(recipe, series, SEED, threads)
        packed = build_int8(model.exported(), _calibration(model, series), work)
        if name in SHIPPED:
            _ship(name, packed)
        else:
            (work / f"{name}.tflite").write_bytes(packed)
        print(f"{name}: {len(packed):,} bytes, {time.monotonic() - began:.0f} s", flush=True)


def measure(work: Path) -> None:
    """Print the tables of `tools/README.md`."""
    packed = {name: read_package(DATA / "models" / name).read("tflite") for name in SHIPPED}
    forecasts = {name: runner(model) for name, model in packed.items()}
    forecasts["alone"] = runner((work / "alone.tflite").read_bytes(), alone=True)
    cities = [simulate(seed, HELD_OUT_SECONDS, work) for seed in HELD_OUT_SEEDS]
    print(held_out_table(forecasts, cities))
    print(trace_table(forecasts, read_trace(DATA / "recordings")))


def _calibration(model: Forecaster, series: Series) -> np.ndarray:
    """Draw training windows for calibrating the quantisation; shape (n, HISTORY_S, channels)."""
    rng = np.random.default_rng(SEED)
    torch.manual_seed(SEED)
    chosen = rng.permutation(len(series.index))[:CALIBRATION_WINDOWS]
    rows, _ = draw(
        torch.from_numpy(series.rows),
        torch.from_numpy(series.standing),
        torch.from_numpy(series.index[chosen]),
    )
    return alone_rows(rows.numpy()) if model.alone else rows.numpy()


def _ship(name: str, packed: bytes) -> None:
    """Write a version into the folder of shipped models."""
    model, version = name.rsplit("-", 1)
    described = VersionDescription(
        model, version, TASK, RolloutPolicy(), low=0.0, high=1.0, seed=1, tolerance=None
    )
    draft, contents = pack(described, [(name, packed)])
    stages = {}
    if name == IN_STAGES:
        cut_version = cut(draft, described, {Kind.TFLITE: (name, packed)}, CUTS, STAGES)
        draft, stages = cut_version.draft, cut_version.contents
    write_package(DATA / "models" / name, draft, contents, stages=stages)


def main() -> None:
    """Run the command named on the command line."""
    parser = argparse.ArgumentParser(prog="python -m tools.forecaster", description=__doc__)
    parser.add_argument("command", choices=("make", "measure"))
    parser.add_argument("--work", type=Path, default=Path("build") / "forecaster")
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument(
        "--only", nargs="+", choices=RECIPES, help="make these, and measure nothing"
    )
    arguments = parser.parse_args()
    arguments.work.mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    if arguments.command == "make":
        make(arguments.work, arguments.threads, arguments.only or list(RECIPES))
    if arguments.only is None:
        measure(arguments.work)
    print(f"{time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
