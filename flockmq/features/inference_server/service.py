"""The transport-independent Open Inference service: runs the fleet's models for external programs.

A program sees the current version of every model that any device shares. A single-tensor model runs on the device with
the lowest expected latency, and its input and output are float32, whatever types the file has. Other models, such as
those with several inputs or outputs, run only on this device.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.limits import DEADLINE_S, DEADLINE_S_MAX
from flockmq.features.inference_server.tensors import FLOAT, datatype_of
from flockmq.features.offloading.runner import InferenceJob
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq.version import version
from flockmq_agent.models.manifest import NOT_SHARED
from flockmq_agent.models.published_models import PublishedModels

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq.features.inference_server.tensors import RequestTensor
    from flockmq.features.offloading.runner import JobRunner
    from flockmq.features.offloading.serving.served_model import ServedModel
    from flockmq.features.offloading.wire.messages import Failure, StageReport
    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.models.manifest import Manifest, Tensor, TensorForm

EXTENSIONS: Final = ("binary_tensor_data",)
PLATFORM: Final = "flockmq"

_REASONS: Final[dict[Failure, InferenceErrorCode]] = {
    "unknown": InferenceErrorCode.BUSY,  # the fleet has the model, but no device runs it now
    "busy": InferenceErrorCode.BUSY,
    "late": InferenceErrorCode.LATE,
    "invalid": InferenceErrorCode.INVALID,
    "failed": InferenceErrorCode.FAILED,
    "unreachable": InferenceErrorCode.BUSY,
}

PROGRAMS: Final = "/programs"
"""The caller id of all HTTP and gRPC clients. No device can have this name."""


class InferenceResponse(NamedTuple):
    """The response to an inference request."""

    model: str
    version: str
    outputs: Mapping[str, Array]
    """The output arrays, by name."""
    parameters: dict[str, str | float]
    """Response parameters: the device and runtime that answered, and the queueing and run times."""


class OpenInference:
    """The Open Inference Protocol's operations on the models that are available through this device.

    Args:
        local_device: This device.
        runner: Runs the inference jobs.
    """

    def __init__(self, local_device: LocalDevice, runner: JobRunner) -> None:
        self._node = local_device.node
        self._runner = runner
        self._published = PublishedModels(local_device)
        self._release = version()
        self.refused: Counter[InferenceErrorCode] = Counter()
        """Number of refused requests by reason, over HTTP and gRPC."""

    def server(self) -> dict[str, Any]:
        """Return the server metadata."""
        return {
            "name": self._node.device,
            "version": self._release,
            "extensions": list(EXTENSIONS),
        }

    def is_server_ready(self) -> bool:
        """Return whether all models that this device shares are ready; if it shares none, whether any model is."""
        own = [served.model for served in self._runner.shared if not served.stage]
        return all(map(self.is_ready, own)) if own else any(map(self.is_ready, self._published))

    def is_ready(self, name: str, version: str = "") -> bool:
        """Return whether a model can be used now."""
        try:
            self.describe(name, version)
        except InferenceRefusedError:
            return False
        manifest = self._manifest(name, version)
        if manifest.options.feedback:
            return False
        if not manifest.is_single_tensor:
            return self._local_model(name) is not None
        served = self._runner.served(name, own=False)
        return served is not None or bool(self._runner.ranked(name, 0))

    def describe(self, name: str, version: str = "") -> dict[str, Any]:
        """Return a model's metadata.

        Raises:
            InferenceRefusedError: The fleet has no such model, or has a different version.
        """
        manifest = self._manifest(name, version)
        inputs = [_described(tensor, "input") for tensor in manifest.inputs]
        outputs = [_described(tensor, "output") for tensor in manifest.outputs]
        if manifest.tensors is not None:
            inputs, outputs = (
                list(map(_described_form, tensors))
                for tensors in (manifest.tensors.inputs, manifest.tensors.outputs)
            )
        return {
            "name": name,
            "versions": [manifest.version],
            "platform": PLATFORM,
            "inputs": inputs,
            "outputs": outputs,
        }

    async def infer(
        self,
        name: str,
        version: str,
        inputs: Sequence[RequestTensor],
        outputs: Sequence[str],
        timeout_us: object,
    ) -> InferenceResponse:
        """Run a model.

        Args:
            name: The model's name.
            version: The model's version; empty for the current version.
            inputs: The input tensors.
            outputs: The names of the requested outputs; empty for all.
            timeout_us: The client's time-out parameter, not yet validated.

        Raises:
            InferenceRefusedError: The request is invalid, or no device answered.
        """
        manifest = self._manifest(name, version)
        if manifest.options.feedback:
            raise InferenceRefusedError(InferenceErrorCode.INVALID, manifest.why_not_shared)
        if manifest.tensors is not None:
            return await self._infer_named(manifest, inputs, outputs, _timeout_s(timeout_us))
        input_tensor = _only_input(manifest, inputs)
        names = _tensor_names(manifest)
        unknown = next(
            (requested for requested in outputs if requested not in names.values()), None
        )
        if unknown is not None:
            text = f"{name} has no output {unknown!r:.60}; its output is {_either(names.values())}"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        output = outputs[0] if outputs else names[input_tensor.name]
        form = WireTensorInfo.of(manifest.inputs[0])
        packed = PackedTensor(form, values=input_tensor.values(manifest.inputs[0].info))
        now_s = time.monotonic()
        job = InferenceJob(
            packed, now_s + _timeout_s(timeout_us), now_s, model=name, own=False, caller=PROGRAMS
        )
        if version:  # otherwise any version may answer, since devices update one after another
            job = job._replace(stages=(manifest.variants[0].content.sha256,))
        try:
            result = await self._runner.run(job)
            values = result.values(manifest.outputs[0].shape)
        except JobRefusedError as refusal:
            raise InferenceRefusedError(_REASONS[refusal.failure], refusal.reason) from None
        version = result.steps[-1].version
        return InferenceResponse(
            name, version, {output: values}, _parameters(result.steps, result.kind)
        )

    async def _infer_named(
        self,
        manifest: Manifest,
        inputs: Sequence[RequestTensor],
        outputs: Sequence[str],
        timeout_s: float,
    ) -> InferenceResponse:
        """Run a model that is not single-tensor, which is only possible locally. Raises InferenceRefusedError."""
        assert manifest.tensors is not None
        name, output_names = manifest.name, [tensor.name for tensor in manifest.tensors.outputs]
        unknown = next((output for output in outputs if output not in output_names), None)
        if unknown is not None:
            text = (
                f"{name} has no output {unknown!r:.60}; its outputs are {', '.join(output_names)}"
            )
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        served = self._local_model(name)
        if served is None:
            text = f"{name} runs only where [share] lists it, and is not running on this device now; {NOT_SHARED}"
            raise InferenceRefusedError(InferenceErrorCode.BUSY, text)
        input_arrays = {tensor.name: tensor.array() for tensor in inputs}
        try:
            result, step = await served.run_named(input_arrays, time.monotonic() + timeout_s)
        except JobRefusedError as refusal:
            raise InferenceRefusedError(_REASONS[refusal.failure], refusal.reason) from None
        output_arrays = {output: result.outputs[output] for output in outputs or output_names}
        return InferenceResponse(name, step.version, output_arrays, _parameters((step,), "full"))

    def _local_model(self, name: str) -> ServedModel | None:
        """Return a model that this device runs and shares, even if it cannot be offloaded to it; otherwise None."""
        served = self._runner.served(name)
        return served if served is not None and served.shared and not served.stage else None

    def _manifest(self, name: str, version: str) -> Manifest:
        """Return the manifest of a model's current version.

        Raises:
            InferenceRefusedError: There is no such model, or its current version is not `version`.
        """
        served = self._runner.served(name, own=False)
        manifest = served.manifest if served is not None and not served.stage else None
        manifest = manifest or self._published.manifest(name)
        if manifest is None:
            raise InferenceRefusedError(
                InferenceErrorCode.UNKNOWN, f"the fleet has no model {name!r:.40}"
            )
        if version and version != manifest.version:
            text = f"{name} has the version {manifest.version}, not {version!r:.40}"
            raise InferenceRefusedError(InferenceErrorCode.UNKNOWN, text)
        return manifest


def _only_input(manifest: Manifest, inputs: Sequence[RequestTensor]) -> RequestTensor:
    """Validate and return the single input of a single-tensor model.

    Raises:
        InferenceRefusedError: There is not exactly one input, or its name or shape is wrong.
    """
    model_input, names = manifest.inputs[0], _tensor_names(manifest)
    name = _either(names)
    if len(inputs) != 1:
        text = f"{manifest.name} takes one input, {name}, not {len(inputs)}"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    tensor = inputs[0]
    if tensor.name not in names:
        text = f"{manifest.name} has no input {tensor.name!r:.60}; its input is {name}"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    if tensor.shape != model_input.shape:
        text = (
            f"input {tensor.name} has the shape {list(model_input.shape)}, not {list(tensor.shape)}"
        )
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    return tensor


def _tensor_names(manifest: Manifest) -> dict[str, str]:
    """Return the accepted input names, each mapped to the corresponding output name."""
    usual = {_name(manifest.inputs[0], "input"): _name(manifest.outputs[0], "output")}
    return usual | {taken: output for taken, output in manifest.tensor_names if taken not in usual}


def _either(names: Iterable[str]) -> str:
    return " or ".join(dict.fromkeys(names))


def _timeout_s(timeout_us: object) -> float:
    """Return the client's time-out in seconds, capped; the default if it is not a positive number."""
    if not isinstance(timeout_us, int | float) or not timeout_us > 0:
        return DEADLINE_S
    return min(timeout_us, DEADLINE_S_MAX * 1e6) / 1e6


def _described(tensor: Tensor, kind: str) -> dict[str, Any]:
    return {"name": _name(tensor, kind), "datatype": FLOAT, "shape": list(tensor.shape)}


def _described_form(tensor: TensorForm) -> dict[str, Any]:
    """Return the metadata of a named input or output. Dynamic dimensions are -1."""
    shape = [-1 if at in tensor.open else length for at, length in enumerate(tensor.shape)]
    return {"name": tensor.name, "datatype": datatype_of(tensor.dtype), "shape": shape}


def _name(tensor: Tensor, kind: str) -> str:
    """Return a tensor's name, or `kind` if the file does not name it."""
    return tensor.name or kind


def _parameters(steps: Sequence[StageReport], kind: str) -> dict[str, str | float]:
    """Return the response parameters: the answering device and runtime, and the total timings."""
    return {
        "kind": kind,
        "device": steps[-1].device,
        "runtime": steps[-1].runtime,
        "waited_ms": round(sum(step.waited_ms for step in steps), 3),
        "ran_ms": round(sum(step.ran_ms for step in steps), 3),
    }
