"""The shipped forecasters match the description in their packages, and use their neighbours' readings."""

import gzip
import json
from functools import cache
from pathlib import Path

import numpy as np
import pytest

import flockmq_agent
from flockmq.features.junctions.features import (
    APPROACHES,
    HORIZON_S,
    INPUT_SHAPE,
    FeatureWindow,
    JunctionSecond,
)
from flockmq.models.packing.builder import difference
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite import find_runtime
from flockmq_agent.models.packages.package import Package
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.models.rollout.trial import sample_features

RECORDINGS = Path(flockmq_agent.__file__).parent / "apps" / "traffic" / "recordings"
SHIPPED = {f"{each.draft.name}-{each.draft.version}": each for each in PackageFolder().packages}
FIRST, SECOND, SMALL = (
    SHIPPED[name] for name in ("forecaster-1", "forecaster-2", "forecaster-small-1")
)
JUNCTION = "j-1-1"
STRIDE_S = 7
SIZE_BYTES_MAX = 200_000


@cache
def trace(junction: str) -> list[JunctionSecond]:
    lines = gzip.decompress((RECORDINGS / f"{junction}.jsonl.gz").read_bytes()).splitlines()
    seconds = [json.loads(line) for line in lines]
    return [JunctionSecond(*(second[key] for key in JunctionSecond._fields)) for second in seconds]


def replay(model: bytes | None, *, with_neighbours: bool) -> float:
    """Return the mean absolute error in vehicles on the shipped trace; without a model, that of persistence."""
    network = json.loads((RECORDINGS / "network.json").read_text(encoding="utf-8"))
    junction = next(entry for entry in network["junctions"] if entry["id"] == JUNCTION)
    upstream = [approach["upstream"] for approach in junction["approaches"]]
    window = FeatureWindow(upstream)
    features = np.zeros(INPUT_SHAPE, dtype=np.float32)
    backend = find_runtime().load(model, 1) if model is not None else None
    own = trace(JUNCTION)
    errors = []
    for tick_s in range(len(own) - HORIZON_S):
        around = {name: trace(name)[tick_s] for name in upstream if name} if with_neighbours else {}
        window.push(tick_s, own[tick_s], around)
        if tick_s % STRIDE_S == 0:
            said = np.asarray(own[tick_s].standing)  # in HORIZON_S it will be as it is now
            if backend is not None:
                window.write_into(features)
                said = backend.invoke(features)[0]
            errors.append(np.abs(said - own[tick_s + HORIZON_S].standing))
    return float(np.mean(errors))


@pytest.mark.parametrize("package", SHIPPED.values(), ids=SHIPPED)
def test_package_describes_the_model_correctly(package: Package) -> None:
    model = package.read(Kind.TFLITE)
    backend = find_runtime().load(model, 1)
    assert len(model) <= SIZE_BYTES_MAX
    (taken,), (given,) = package.draft.inputs, package.draft.outputs
    assert backend.input.shape == taken.shape == INPUT_SHAPE
    assert backend.output.shape == given.shape == (1, APPROACHES)
    assert backend.input.dtype == backend.output.dtype == taken.dtype == given.dtype == "int8"
    assert difference(package.draft, backend) <= package.draft.sample.tolerance


def test_two_different_versions_ship() -> None:
    assert FIRST.draft.name == SECOND.draft.name
    other = find_runtime().load(SECOND.read(Kind.TFLITE), 1)
    assert difference(FIRST.draft, other) > FIRST.draft.sample.tolerance


def test_stages_of_the_newer_version_give_its_forecast() -> None:
    package = SECOND
    assert [stage.name for stage in package.draft.stages] == ["see", "encode", "forecast"]
    features = sample_features(package.draft.sample, INPUT_SHAPE)
    values = features
    for stage in package.draft.stages:
        values = find_runtime().load(package.read_content(stage.id), 1).invoke(values)
    whole = find_runtime().load(package.read(Kind.TFLITE), 1).invoke(features)
    assert np.array_equal(values, whole)


@pytest.mark.slow
def test_neighbours_and_the_newer_version_forecast_better() -> None:
    first, second = FIRST.read(Kind.TFLITE), SECOND.read(Kind.TFLITE)
    with_neighbours = replay(second, with_neighbours=True)
    assert with_neighbours < 0.8 * replay(first, with_neighbours=True)
    assert with_neighbours < 0.8 * replay(second, with_neighbours=False)
    assert with_neighbours < 0.5 * replay(None, with_neighbours=True)


@pytest.mark.slow
def test_small_forecaster_is_nearly_as_good() -> None:
    small, large = SMALL.read(Kind.TFLITE), SECOND.read(Kind.TFLITE)
    assert len(small) < len(large) / 2
    assert replay(small, with_neighbours=True) < 1.1 * replay(large, with_neighbours=True)
