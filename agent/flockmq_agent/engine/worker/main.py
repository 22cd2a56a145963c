"""The worker process: runs one model on inputs in shared memory. The fork server (`fork_server/`) starts it.

Models run in a separate process because a corrupt model crashes some runtimes, libedgetpu aborts on USB errors, and an
inference beside busy Python code waits for the interpreter lock (5 ms instead of 0.4 ms, measured).

A runtime is imported when the first model of its kind arrives. Requests are handled one at a time, in order. A new
model is loaded and run once on zeros before it replaces the old model; if that fails, the old model stays. Few modules
are imported, since a device and its worker have 150 MB between them.

A stream runs in a second instance of the model, so that single inferences, such as those of a trial, leave its state
alone.

The worker exits when its socket closes, so it never outlives the device. It cannot notice that during a call into the
runtime, so SIGALRM kills it slightly after the device's own time-out. SIGINT, SIGTERM and SIGHUP, which reach the whole
process group, are left to the device.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import time
from array import array
from functools import cache, lru_cache, partial
from typing import TYPE_CHECKING, Final, cast

import numpy as np

from flockmq_agent.core.interfaces.backend import (
    Array,
    Backend,
    FloatArray,
    InferenceError,
    InvokeFailed,
    ModelRejected,
    Runtime,
    RuntimeUnavailable,
    StateKind,
    TensorInfo,
    UnknownCategoryError,
    split_flattened,
    with_categories,
)
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.tensors.bound_inputs import bind
from flockmq_agent.engine.tensors.image_input import ImageBackend, Pixels
from flockmq_agent.engine.tensors.shared_arrays import SharedArrays
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.protocol import Verb, WorkerMessage
from flockmq_agent.engine.worker.scheduling import use_long_slices, use_short_slices

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Sequence

    from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
    from flockmq_agent.engine.worker.settings import WorkerSettings

    Find = Callable[[Kind, EdgeTpu], Runtime]

ONE_DESCRIPTOR: Final = socket.CMSG_SPACE(array("i").itemsize)
SCALINGS_MAX: Final = 4
"""Number of pixel scalings whose tables and buffers are kept. The cameras of one model rarely differ in theirs."""


class ModelWorker:
    """Handles requests with the loaded model."""

    def __init__(self, settings: WorkerSettings, memory: int, find: Find) -> None:
        self._settings = settings
        self._memory = memory
        self._find = find
        self._runtimes: dict[Kind, Runtime] = {}
        self._backend: Backend | None = None
        self._streaming: Callable[[], Backend]
        """Returns the model instance that keeps state between inferences, and loads it on the first call."""
        self._for_pixels = lru_cache(SCALINGS_MAX)(_image_backend)
        self._input: FloatArray
        self._output: FloatArray
        self._arrays = SharedArrays(memory, settings.tensor_bytes_max)

    def runtime(self, kind: Kind) -> Runtime:
        """Return the runtime for a kind of model. Raises RuntimeUnavailable."""
        if kind not in self._runtimes:
            self._runtimes[kind] = self._find(kind, self._settings.edge_tpu)
        return self._runtimes[kind]

    def ready_message(self) -> WorkerMessage:
        """Return READY with the name of the first working runtime, or UNAVAILABLE with the reasons."""
        problems = []
        for kind in self._settings.kinds:
            try:
                return WorkerMessage(Verb.READY, 0, 0, self.runtime(kind).name.encode())
            except RuntimeUnavailable as problem:
                problems.append(problem.reason)
        return WorkerMessage(Verb.UNAVAILABLE, 0, 0, "; ".join(problems).encode())

    def load(self, request: WorkerMessage, descriptors: list[int]) -> WorkerMessage:
        """Load the model in the attached file. If that fails, the old model stays in use."""
        try:
            runtime = self.runtime(Kind(request.text))
            load = partial(self._load_and_run, runtime, *_read_model(descriptors, request.value))
            backend = load()
            model = wire.LoadedModel(
                runtime.name, backend.plain, backend.inputs, backend.outputs, backend.state
            )
            described = wire.pack_loaded(model)
            os.pwrite(self._memory, described, 0)
            if backend.plain:
                wire.reserve(self._memory, backend.input, backend.output)
                self._input, self._output = wire.map_tensors(
                    self._memory, backend.input, backend.output
                )
        except OSError as problem:
            return WorkerMessage(Verb.NO_ROOM, request.number, 0, str(problem).encode())
        except (InferenceError, MemoryError) as problem:
            reason = str(problem) or type(problem).__name__
            return WorkerMessage(Verb.REJECTED, request.number, 0, reason.encode())
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        self._backend = backend
        self._for_pixels.cache_clear()
        # The loader holds the file's bytes.
        frees_file = Kind(request.text).traits.copies_model and backend.state is StateKind.NONE
        self._streaming = (lambda: backend) if frees_file else cache(load)
        return WorkerMessage(Verb.LOADED, request.number, len(described))

    def _load_and_run(self, runtime: Runtime, model: bytes, bindings: bytes) -> Backend:
        """Load a model and run it once on zeros. Raises ModelRejected, InvokeFailed."""
        backend = runtime.load(model, self._settings.num_threads)
        if bindings:
            backend = bind(backend, *json.loads(bindings))
        self._check_size(backend.input)
        self._check_size(backend.output)
        row = with_categories(np.zeros(backend.input.shape, np.float32), backend.inputs)
        if backend.plain:
            backend.invoke(row)
            self._check_size(backend.output)  # the file may have declared a wrong shape
            return backend
        zeros = split_flattened(row, backend.inputs)
        try:
            backend.run(zeros)
        except InvokeFailed:
            # Dynamic dimensions are 1 here, and an image of one pixel may be too small. For such a model, the first
            # real inference shows whether it runs.
            if all(tensor.open in {(), (0,)} for tensor in backend.inputs):
                raise
        return backend

    def _check_size(self, tensor: TensorInfo) -> None:
        """Raise ModelRejected if a tensor is too large."""
        if tensor.float_bytes > self._settings.tensor_bytes_max:
            raise ModelRejected(
                f"a tensor has {tensor.float_bytes} bytes; the limit is {self._settings.tensor_bytes_max}"
            )

    def invoke(self, request: WorkerMessage) -> WorkerMessage:
        """Run the model on the shared input, and write the output: a single tensor, or a header and arrays."""
        if self._backend is None:
            return WorkerMessage(Verb.FAILED, request.number, 0, b"no model is loaded")
        header_size = b""
        try:
            backend = self._backend if request.verb is Verb.INVOKE else self._streaming()
            if request.tail:
                backend = self._for_pixels(cast("Hashable", backend), request.tail)
            started_ns = time.perf_counter_ns()
            if request.value:
                runs = {Verb.STEP: backend.step, Verb.PEEK: backend.peek}
                header_size = self._run(runs.get(request.verb, backend.run), request.value)
            elif request.tail:
                self._output[...] = backend.invoke(wire.as_pixels(self._input))
            else:
                self._output[...] = backend.invoke(self._input)
        except InferenceError as problem:
            verb = Verb.REFUSED if isinstance(problem, UnknownCategoryError) else Verb.FAILED
            return WorkerMessage(verb, request.number, 0, problem.reason.encode())
        return WorkerMessage(
            Verb.DONE, request.number, time.perf_counter_ns() - started_ns, header_size
        )

    def _run(self, run: Callable[[Sequence[Array]], list[Array]], header_bytes: int) -> bytes:
        """Run the model on shared arrays. Return the size of the results' header. Raises InvokeFailed."""
        arrays, end = self._arrays.read(header_bytes)
        results = run(arrays)
        try:
            return str(self._arrays.write(results, end).header_bytes).encode()
        except (ValueError, OSError) as problem:
            raise InvokeFailed(f"its outputs have {problem}") from problem


def run(settings: WorkerSettings, channel: int, memory: int, find: Find) -> None:
    """Serve requests on a socket until the device closes it. `memory` is the descriptor of the shared memory."""
    os.nice(settings.nice)
    use_short_slices()
    with (
        socket.socket(fileno=channel) as device,
        # Ignore errors if the device closed the socket before reading the reply.
        contextlib.suppress(BrokenPipeError, ConnectionResetError),
    ):
        worker = ModelWorker(settings, memory, find)
        greeting = worker.ready_message()
        device.send(greeting.pack())
        while greeting.verb is Verb.READY:
            packet, descriptors = _receive(device)
            if not packet:
                return
            request = WorkerMessage.unpack(packet)
            signal.alarm(settings.alarm_s)
            loads = request.verb is Verb.LOAD
            if (
                loads and settings.num_threads == 1
            ):  # new runtime threads would inherit and keep the long slices
                use_long_slices()
            answer = worker.load(request, descriptors) if loads else worker.invoke(request)
            if loads:
                use_short_slices()
            device.send(answer.pack())
            signal.alarm(0)  # after sending, so that the reply is not delayed


def _image_backend(backend: Backend, scaling: bytes) -> Backend:
    """Return a model that takes uint8 pixels, and scales them as a request says."""
    return ImageBackend(backend, Pixels(*json.loads(scaling)))


def _read_model(descriptors: list[int], model_bytes: int) -> tuple[bytes, bytes]:
    """Return the model in an attached file, and the JSON arguments of `bind` that follow it. Raises ModelRejected."""
    # Copy the bytes instead of mapping the file, since the sender could still change it.
    model = b"".join(os.pread(descriptor, model_bytes, 0) for descriptor in descriptors)
    if len(model) != model_bytes:
        raise ModelRejected(f"{len(model)} of {model_bytes} bytes arrived")
    size = wire.DESCRIPTION_BYTES_MAX
    return model, b"".join(os.pread(descriptor, size, model_bytes) for descriptor in descriptors)


def _receive(device: socket.socket) -> tuple[bytes, list[int]]:
    """Return a packet and its descriptors. `socket.recv_fds` costs each inference 1.5 us more (measured)."""
    packet, ancillary, _, _ = device.recvmsg(wire.MESSAGE_BYTES_MAX, ONE_DESCRIPTOR)
    return packet, [descriptor for _, _, data in ancillary for descriptor in array("i", data)]
