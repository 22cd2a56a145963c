"""Offers damaged model files to a device that infers, for `bad_models_survived` of `infer`.

An operator of the fleet signs each file in a manifest that promises the inputs and outputs of the good version, so only
the file itself can stop it. Files are truncated, random, partly overwritten, have flipped bits, or are good networks of
another shape; five for TFLite alternate with five for ONNX Runtime. File number n is generated from seed n. Damage can
leave a working model: a file that loads in a separate worker and gives finite outputs of the right shape is what its
operator has signed, and the next one is used.

The device survives a file if it reports that it rejects it, and continues with exactly the outputs of the good version.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from itertools import count
from random import Random
from shutil import rmtree
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
import numpy as np

from bench.common.progress import note_position
from bench.models.model_device import GREY, MODEL
from bench.models.onnx_file import HEAD, pooled, random_dense
from bench.models.tflite_file import dense
from bench.models.versions import VersionSigner
from flockmq.cli.apps.demo.fleet.identities import identity_of, make_fleet
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite import find_runtime
from flockmq_agent.models.file_digests import digests_of, sha256_of
from flockmq_agent.models.manifest import Draft, Variant
from flockmq_agent.models.packages.package import write_package
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.models.rollout.trial import sample_features

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from bench.common.processes import Processes, RoleProcess
    from bench.common.result import BenchResult

__all__ = ["KINDS", "RUNTIMES", "bad_file", "offer_all"]

KINDS: Final = ("truncated", "random", "overwritten", "bits flipped", "another shape")
RUNTIMES: Final = (Kind.TFLITE, Kind.ONNX)
HEADS: Final = {Kind.TFLITE: b"\x1c\0\0\0" + Kind.TFLITE.traits.magic, Kind.ONNX: HEAD}
"""First bytes of a file."""
NETWORKS: Final[dict[Kind, Callable[[int, int, int], bytes]]] = {
    Kind.TFLITE: dense,
    Kind.ONNX: random_dense,
}
BYTES_MAX: Final = 100_000
"""Largest random file: twice the good one."""
STRETCH_BYTES_MAX: Final = 512
STRETCHES_MAX: Final = 16
FLIPS_MAX: Final = 64
WIDTH_MAX: Final = 512
PER_S: Final = 20.0
"""Inferences per second of the device."""
REFERENCE_LIMITS: Final = InferenceLimits(load_timeout_s=5.0)
WITHIN_S: Final = 60.0
"""Time-out for a version's outcome. A file that hangs its worker takes 30 s."""


class _Good(NamedTuple):
    """A good file and its manifest draft."""

    draft: Draft
    data: bytes


def runtime_of(number: int) -> Kind:
    """Return the runtime of file `number`."""
    return RUNTIMES[number // len(KINDS) % len(RUNTIMES)]


def bad_file(number: int, good: bytes) -> tuple[str, bytes]:
    """Return the kind of file `number` and its bytes; `good` is for the same runtime."""
    random, kind = Random(number), KINDS[number % len(KINDS)]
    if kind == "truncated":
        return kind, good[: random.randrange(1, len(good))]
    if kind == "random":
        noise = random.randbytes(random.randrange(1, BYTES_MAX))
        return kind, HEADS[runtime_of(number)] + noise if random.random() < 0.5 else noise
    if kind == "another shape":
        inputs, outputs = random.randrange(1, WIDTH_MAX), random.randrange(1, WIDTH_MAX)
        return kind, NETWORKS[runtime_of(number)](inputs, outputs, number)
    data = bytearray(good)
    if kind == "overwritten":
        for _ in range(random.randrange(1, STRETCHES_MAX)):
            length = random.randrange(1, min(STRETCH_BYTES_MAX, len(data) // 4))
            at = random.randrange(len(data) - length)
            data[at : at + length] = random.randbytes(length)
    else:
        for _ in range(random.randrange(1, FLIPS_MAX)):
            data[random.randrange(len(data))] ^= 1 << random.randrange(8)
    return kind, bytes(data)


async def offer_all(processes: Processes, files: int, result: BenchResult) -> None:
    """Offer this many bad files to a device, and add the outcome to `result`."""
    logging.getLogger("flockmq.agent.engine.inference_client").setLevel(
        logging.ERROR
    )  # it logs each file
    folder, fleet = processes.directory("versions"), processes.directory("fleet")
    make_fleet(fleet, "bench", ["victim"])
    package = PackageFolder().package("forecaster", "1")
    good = package.read(Kind.TFLITE)
    draft = msgspec.structs.replace(package.draft, name=MODEL)
    write_package(folder / "good", draft, {Kind.TFLITE: good})
    backend = find_runtime().load(good, 1)
    expected = backend.invoke(np.full(backend.input.shape, GREY, np.float32)).ravel()
    victim = await processes.start_role(
        "victim",
        "bench.models.bad_model_device:BadModelDevice",
        device="victim",
        state=str(processes.directory("state")),
        identity=str(identity_of(fleet, "victim")),
        models=str(folder),
        rate=PER_S,
    )
    operator = VersionSigner(fleet)
    await victim.ask("publish", manifest=operator.sign(draft).decode())
    await victim.ask("active", sha256=sha256_of(good), within_s=WITHIN_S)
    await victim.ask("expect", outputs=[round(float(value), 3) for value in expected])
    goods = {Kind.TFLITE: _Good(draft, good), Kind.ONNX: _good_onnx(draft)}
    offered: Counter[str] = Counter()
    of_onnx: Counter[str] = Counter()
    survived: Counter[str] = Counter()
    harmless = 0
    async with InferenceClient(REFERENCE_LIMITS) as reference:
        for number in count():
            if offered.total() == files:
                break
            runtime = runtime_of(number)
            good_file = goods[runtime]
            kind, data = bad_file(number, good_file.data)
            if await _is_harmless(reference, good_file.draft, data, runtime):
                harmless += 1
                continue
            offered[kind] += 1
            note_position("file", offered.total(), files)
            of_onnx[kind] += runtime is Kind.ONNX
            outcome = await _offer(victim, operator, folder, good_file.draft, number, data)
            if outcome["survived"]:
                survived[kind] += 1
            else:
                result.problems.append(f"file {number}, {runtime}, {kind}: {outcome}")
    counted = await victim.ask("counted")
    for kind in KINDS:
        result.add(kind, files=offered[kind], onnx=of_onnx[kind], survived=survived[kind])
    result.add(
        "bad models",
        files=offered.total(),
        onnx=of_onnx.total(),
        survived=survived.total(),
        harmless=harmless,
        workers_lost=counted["workers_lost"],
        inferences=counted["inferences"],
        wrong_outputs=counted["wrong_outputs"],
        longest_pause_ms=counted["longest_pause_ms"],
    )
    result.ratios["bad_models_survived"] = survived.total() / files


async def _offer(
    victim: RoleProcess,
    operator: VersionSigner,
    folder: Path,
    draft: Draft,
    number: int,
    data: bytes,
) -> dict[str, Any]:
    """Sign a file, put it where the device finds it, and publish it."""
    content = await asyncio.to_thread(digests_of, data)
    runtime = runtime_of(number)
    variants = (Variant(kind=runtime, content=content),)
    bad = msgspec.structs.replace(draft, version=f"bad-{number}", variants=variants)
    write_package(folder / bad.version, bad, {runtime: data})
    outcome: dict[str, Any] = await victim.ask(
        "offer", manifest=operator.sign(bad).decode(), version=bad.version, within_s=WITHIN_S
    )
    await asyncio.to_thread(rmtree, folder / bad.version)
    return outcome


def _good_onnx(draft: Draft) -> _Good:
    """Return a network for ONNX Runtime with the same inputs and outputs."""
    takes, gives = draft.inputs[0].shape, draft.outputs[0].shape
    data = pooled(takes, gives[-1], 1)
    described = VersionDescription(
        MODEL, "onnx", "a benchmark", draft.rollout, 0.0, 1.0, 1, tolerance=None
    )
    return _Good(pack(described, [("a network", data)])[0], data)


async def _is_harmless(
    reference: InferenceClient, draft: Draft, data: bytes, runtime: Kind
) -> bool:
    """Return whether a damaged file still loads and gives finite outputs of the shape that its manifest promises."""
    try:
        info = await reference.load(data, sha256_of(data), runtime)
        if (info.input.shape, info.output.shape) != (draft.inputs[0].shape, draft.outputs[0].shape):
            return False
        features = sample_features(draft.sample, info.input.shape)
        await reference.infer(features)
    except InferenceError:
        return False
    return True
