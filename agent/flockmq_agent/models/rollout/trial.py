"""The trial of a new version: tests it beside the running version, before any of its results is used.

A version passes if its input and output have the shapes in its manifest, this device's features fit its input, the
manifest's sample gives a finite output, its cases and those of the running version hold, and its inferences are not
much slower than those of the running version. If the inferences so far are not conclusive, the two versions are
measured alternately, with half of the time left to the running version. The trial has its own worker, so a hang or
crash affects only the new version. A failed trial raises `VersionRejectedError`.
"""

from __future__ import annotations

import asyncio
import math
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    InvokeFailed,
    LoadTimeoutError,
    NoRoom,
    OutputNotFinite,
    StateKind,
    with_categories,
)
from flockmq_agent.engine.results import InputRefused, Stream, WorkerLost
from flockmq_agent.engine.tensors.compiled_order import ShapeNotCompiledError
from flockmq_agent.engine.worker.process_exit import KILLED, LATE
from flockmq_agent.models.cases import describe_violation, inputs_of
from flockmq_agent.models.rollout.health import too_slow
from flockmq_broker.api.runtime import get_logger, run_to_completion

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.core.interfaces.backend import Backend, FloatArray, TensorInfo
    from flockmq_agent.engine.inference_client import InferenceClient
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.versions import LoadedVersion
    from flockmq_agent.models.cases import Case
    from flockmq_agent.models.manifest import Draft, Manifest, Sample, TensorForm

logger = get_logger(__name__)

INFERENCES: Final = 3
"""Number of inferences of each version in one round. Only the fastest is compared, because a busy machine slows the
others. Further rounds follow only while the version looks too slow, because ten devices that share two cores wait for
each other's trials."""
ROUNDS_MAX: Final = 9
"""Maximum number of rounds. Beside 24 computing threads on two cores, a 5 ms version that was as fast as the previous
one looked too slow in 11 of 100 first rounds, and in 1 of 2,000 trials."""


class VersionRejectedError(Exception):
    """A version has failed, and must not be used.

    Args:
        reason: The category under which the failure is counted.
        detail: A human-readable explanation.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason


class FeatureMismatchError(VersionRejectedError):
    """The version does not fit this device's inputs, rules or commands. A change of device.toml can fix that."""


def sample_features(sample: Sample, shape: tuple[int, ...]) -> FloatArray:
    """Return the input that a sample describes, as float32 of this shape."""
    levels = np.frombuffer(sample.levels(math.prod(shape)), np.uint8).astype(np.float32)
    span = np.float32(sample.high) - np.float32(sample.low)
    return (np.float32(sample.low) + levels * (span / np.float32(255))).reshape(shape)


async def run_trial(
    version: LoadedVersion,
    manifest: Manifest,
    running: LoadedVersion | None,
    describe_mismatch: Callable[[ModelInfo], str],
    replaced: Manifest | None = None,
    *,
    has_passed_sample: bool = False,
) -> int | None:
    """Run the trial of a loaded version.

    Args:
        version: The version.
        manifest: The version's manifest.
        running: The version that it would replace; None if there is none.
        describe_mismatch: Returns why this device's features do not fit a model; empty if they do.
        replaced: The manifest of the version that it would replace, whose cases hold too.
        has_passed_sample: Whether this worker has already run the manifest's sample.

    Returns:
        The fastest inference of the running version on the CPU, in nanoseconds; None if it was not measured.

    Raises:
        VersionRejectedError: The version must not be used.
        NoRoom: Memory ran out.
        LoadTimeoutError: An inference of the version timed out.
    """
    info = version.info
    wrong = shape_mismatch(manifest, info)
    if wrong:
        raise VersionRejectedError("wrong shape", wrong)
    if mismatch := describe_mismatch(info):
        raise FeatureMismatchError("wrong shape", mismatch)
    try:
        if not has_passed_sample:
            await _try_sample(version.client, manifest, info)
        wrong = await failed_case(version.client, info, manifest.cases)
        if not wrong and replaced is not None:
            inherited_cases = manifest.cases_kept_from(replaced)
            wrong = await failed_case(
                version.client, info, inherited_cases, f" of version {replaced.version}"
            )
        if wrong:
            raise VersionRejectedError("case", wrong)
        return await _compare_speed(version, running, manifest.rollout.latency_factor_max)
    except (WorkerLost, InvokeFailed) as problem:
        if problem.reason.startswith(KILLED):
            raise NoRoom(f"its worker {problem.reason}, as happens if memory runs out") from None
        if problem.reason.startswith(LATE):
            raise LoadTimeoutError(f"its worker {problem.reason} during the trial") from None
        raise VersionRejectedError("trial failed", problem.reason) from None


def shape_mismatch(manifest: Draft, model: ModelInfo | Backend) -> str:
    """Describe how a file's inputs or outputs differ from its manifest; empty if they do not."""
    if manifest.tensors is None:
        for what, single_tensors, only in (
            ("takes", manifest.inputs, model.input),
            ("gives", manifest.outputs, model.output),
        ):
            declared = [tensor.shape for tensor in single_tensors]
            if declared != [only.shape]:
                return f"the model {what} {only.shape}, but its manifest says {', '.join(map(str, declared))}"
        return ""
    for what, tensors, seen in (
        ("takes", manifest.tensors.inputs, model.inputs),
        ("gives", manifest.tensors.outputs, model.outputs),
    ):
        declared_forms, actual_forms = (", ".join(map(_form, side)) for side in (tensors, seen))
        if declared_forms != actual_forms:
            return f"the model {what} {actual_forms}, but its manifest says {declared_forms}"
    return ""


def _form(tensor: TensorInfo | TensorForm) -> str:
    """Describe an input or output that has a name. Open dimensions may differ between runtimes."""
    shape = ["any" if at in tensor.open else str(size) for at, size in enumerate(tensor.shape)]
    return f"{tensor.name} ({', '.join(shape)})"


async def _try_sample(client: InferenceClient, manifest: Manifest, info: ModelInfo) -> None:
    """Run the sample, and log if its output differs from that on the machine that packed the version.

    On a CPU, a difference rejects nothing. The signed digest proves that the file is the operator's, and processors
    round differently, which a quantised network amplifies beyond any tolerance that suits all models. A digest cannot
    prove that a compiled file stems from the version's source, so such a file must give the expected output.

    Raises:
        VersionRejectedError: A compiled file gives another output.
        InferenceError: The sample does not run, or its output is not finite.
    """
    sample = manifest.sample
    # In a thread, because a 12 MB image takes 50 ms.
    features = await asyncio.to_thread(sample_features, sample, info.input.shape)
    output = await _run_sample(client, features, info)
    if sample.agrees(output[:: sample.stride].tolist()):
        return
    if info.kind.traits.accelerator:
        text = f"the sample's output differs by more than {sample.tolerance:.3g} from its manifest"
        raise VersionRejectedError("sample", text)
    logger.info(
        "model %s version %s: the sample's output differs from that on the machine that packed it, as it may on "
        "another processor; only test cases would reveal a runtime that computes wrongly",
        manifest.name,
        manifest.version,
    )


async def _run_sample(client: InferenceClient, features: FloatArray, info: ModelInfo) -> FloatArray:
    """Return the flattened output for a sample's input, as `Sample` defines it. Raises InferenceError."""
    features = with_categories(features, info.inputs)
    if info.state is StateKind.NONE:
        return (await client.infer(features)).output.ravel()
    stream = Stream()
    await client.infer(with_categories(np.zeros_like(features), info.inputs), stream)
    return (await client.infer(features, stream)).output.ravel()


async def failed_case(
    client: InferenceClient, info: ModelInfo, cases: Iterable[Case], origin: str = ""
) -> str:
    """Describe the first case that fails, with `origin` after its name; empty if all hold.

    Raises:
        InferenceError: The worker failed.
    """

    def fill(case: Case, into: dict[str, Any]) -> None:
        into.update(inputs_of(case, info.inputs))

    for case in cases:
        try:
            _, result = await client.infer_named(partial(fill, case))
            violation = describe_violation(case, result.outputs)
        except ShapeNotCompiledError:
            continue  # the CPU answers such inputs, and has passed this case
        except InputRefused as error:
            violation = f"does not fit (publish with --replace-cases): {error.reason}"
        except OutputNotFinite:
            violation = "gives NaN or infinity"
        if violation:
            return f"{case}{origin} {violation}"
    return ""


async def inference_ns(client: InferenceClient, info: ModelInfo, count: int) -> list[int]:
    """Run `count` inferences and return their latencies in nanoseconds. Each is followed by an equal pause.

    When cancelled, this waits for the current inference. Interrupting it would kill the worker, which may be the worker
    in use, and would count against that worker's version.

    Raises:
        InferenceError: An inference failed.
    """
    zeros = with_categories(np.zeros(info.input.shape, np.float32), info.inputs)
    taken = []
    for _ in range(count):
        taken.append((await run_to_completion(client.infer(zeros))).invoke_ns)
        await asyncio.sleep(taken[-1] / 1e9)
    return taken


async def _compare_speed(
    version: LoadedVersion, running: LoadedVersion | None, factor_max: float
) -> int | None:
    """Compare the speed of both versions. Return the running version's fastest inference in nanoseconds, or None.

    Raises:
        VersionRejectedError: The new version is too slow.
        InferenceError: An inference of the new version failed.
    """
    if running is None or not factor_max:
        return None
    # A busy machine only adds time, so the fastest inferences so far can clear a version, but not reject it.
    is_known = running.client.statistics().inferences >= INFERENCES
    usual_ns = running.client.fastest_ns
    if is_known and not too_slow(version.client.fastest_ns, usual_ns, factor_max):
        return usual_ns
    taken: list[int] = []
    usual: list[int] = []
    for _ in range(ROUNDS_MAX):
        for _ in range(INFERENCES):
            taken += await inference_ns(version.client, version.info, 1)
            if is_known and not too_slow(taken[-1], usual_ns, factor_max):
                return usual_ns
            try:
                usual += await inference_ns(running.client, running.info, 1)
            except InferenceError:  # does not count against the new version
                return None
        if not too_slow(min(taken), min(usual), factor_max):
            return min(usual)
    text = f"an inference takes {min(taken) / 1e6:.1f} ms, up from {min(usual) / 1e6:.1f} ms"
    raise VersionRejectedError("slow", text)
