"""Inference client: the device's side of one worker process that runs one model.

A model is accepted once it has loaded and run in the worker. A lost worker is replaced, and the last good model is
reloaded: immediately the first time, then with exponential back-off until an inference succeeds.
Requests run one at a time, so a model is swapped between two inferences and no inference is lost. Features are written
just before the inference, so they are as recent as possible.

Use the client in one event loop; call `start` first and `stop` last. A failure raises an InferenceError only for the
affected request. The next request uses a working worker, or waits up to `recovery_wait_s` for a restart.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import json
import logging
import os
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NoReturn, Self, TypeVar

import numpy as np

from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    InvokeFailed,
    LoadTimeoutError,
    ModelRejected,
    NoRoom,
    OutputNotFinite,
    flatten_outputs,
    flattened_info,
    is_finite,
    split_flattened,
)
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, Kind
from flockmq_agent.engine.model_options import AS_DECLARED, ModelOptions
from flockmq_agent.engine.results import (
    Busy,
    ClientStatistics,
    InferenceResult,
    InputRefused,
    ModelInfo,
    NoModel,
    Stream,
    WorkerLost,
)
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu
from flockmq_agent.engine.runtimes.stated_classes import stated_classes
from flockmq_agent.engine.tensors.compiled_order import CompiledOrder, match_tensors
from flockmq_agent.engine.tensors.named_arrays import NamedInputs, arrays_of, read_outputs
from flockmq_agent.engine.tensors.shared_arrays import SharedArrays
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
from flockmq_agent.engine.worker.process import CANCELLED, WorkerProcess
from flockmq_agent.engine.worker.process_exit import KILLED, LATE
from flockmq_agent.engine.worker.protocol import Verb
from flockmq_agent.engine.worker.settings import WorkerSettings
from flockmq_broker.api.runtime import get_logger, run_to_completion, start_task, time_limit

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import Array, Bounds, FloatArray, InputArray
    from flockmq_agent.engine.tensors.image_input import Pixels
    from flockmq_agent.engine.urgency import Urgency

logger = get_logger(__name__)

M = TypeVar("M")

ANY_EDGE_TPU: Final = EdgeTpu()


class InferenceClient:
    """Runs inferences in a worker process. Use `start` and `stop`, or `async with`.

    `kinds` lists the model kinds that the worker runs; `edge_tpu` selects the accelerator if they include
    `Kind.EDGETPU`. With `pixels`, callers write images as uint8 instead of float32, and the worker normalises them for
    the model. `nice` is added to the worker's niceness. With `on_loss`, a lost worker is not replaced;
    the function is called with the reason instead.
    """

    def __init__(
        self,
        limits: InferenceLimits | None = None,
        *,
        num_threads: int = 1,
        kinds: Sequence[Kind] = SOURCE_KINDS,
        edge_tpu: EdgeTpu = ANY_EDGE_TPU,
        pixels: Pixels | None = None,
        nice: int = 0,
        on_loss: Callable[[str], None] | None = None,
    ) -> None:
        self._on_loss = on_loss
        self._pixels = pixels
        self._limits = limits or InferenceLimits()
        self._settings = WorkerSettings(
            tuple(kinds),
            num_threads,
            self._limits.tensor_bytes_max,
            self._limits.load_timeout_s,
            edge_tpu,
            nice,
        )
        self._invoke_ns_max = (self._settings.alarm_s + 1) * 1_000_000_000
        """Longest plausible inference time: the worker's alarm, in whole seconds, would have killed it after that."""
        self._load_s = 0.0
        """How long the last load took."""
        self.fastest_ns = self._invoke_ns_max
        """The time of the fastest inference so far."""
        self._fork_server: SharedForkServer
        self._memory: BinaryIO | None = None
        self._worker: WorkerProcess | None = None
        self._worker_changed = asyncio.Event()
        self._supervision: asyncio.Task[None] | None = None
        self._stopping = asyncio.Lock()
        """Makes concurrent callers of `stop` all wait until the worker has ended."""
        self._requests = _BoundedLock(self._limits.callers_waiting_max)
        self._losses_in_row = 0
        self._model: ModelInfo | None = None
        self.streams = False
        """Whether the model keeps state from one inference to the next."""
        self._mark = object()
        """The token that identifies the sequence of inferences whose recurrent state the worker holds."""
        self._order: CompiledOrder | None = None
        """Maps the tensor order of `_model` to that of the compiled file; None if no mapping is needed."""
        self._model_file: BinaryIO | None = None
        self._input: FloatArray
        self._output: FloatArray
        self._arrays: SharedArrays | None = None
        self._inferences = 0
        self._inferences_failed = 0
        self._last_rejected = ("", "")
        """Digest and reason of the last rejected model, so that repeated attempts cause only one warning."""
        self._models_loaded = 0
        self._models_rejected = 0
        self._workers_lost = 0
        self._workers_started = 0
        self._runtime = ""
        self._last_loss = ""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    @property
    def model(self) -> ModelInfo | None:
        """The model in use."""
        return self._model

    async def start(self) -> None:
        """Start the worker. Raises RuntimeUnavailable, WorkerLost."""
        self._memory = wire.nameless_file()
        self._arrays = SharedArrays(self._memory.fileno(), self._limits.tensor_bytes_max)
        self._fork_server = SharedForkServer.hold()
        try:
            self._worker = await self._start_worker(self._memory)
        except BaseException:
            self._memory.close()
            await self._fork_server.release()
            raise
        self._supervision = start_task(
            self._supervise(self._memory, self._worker), "supervision of an inference worker"
        )

    async def stop(self) -> None:
        """Stop the worker and wait until it has ended, even if cancelled. Pending requests raise WorkerLost."""
        supervision, self._supervision = self._supervision, None
        await run_to_completion(self._stop(supervision))

    async def _stop(self, supervision: asyncio.Task[None] | None) -> None:
        async with self._stopping:
            if supervision is None:
                return
            supervision.cancel()
            self._worker_changed.set()
            await asyncio.gather(supervision, return_exceptions=True)
            if self._worker is not None:
                await self._worker.close()
                self._worker = None
            for file in (self._memory, self._model_file):
                if file is not None:
                    file.close()
            await self._fork_server.release()

    async def finish(self) -> None:
        """Stop after the current inference."""
        async with self._requests.unbounded:
            await self.stop()

    @property
    def ready(self) -> bool:
        """Whether there is a model and a working worker."""
        return self._model is not None and self._current_worker is not None

    async def load(
        self,
        model: bytes,
        sha256: str,
        kind: Kind = Kind.TFLITE,
        *,
        like: ModelInfo | None = None,
        options: ModelOptions = AS_DECLARED,
    ) -> ModelInfo:
        """Load and activate a model, provided that it runs.

        `sha256` (lower-case hex) identifies the model in its results. The code that read the file has computed or
        checked that digest, so the bytes are not hashed again.

        After ModelRejected, NoRoom or LoadTimeoutError, the previous model stays in use. Also raises Busy, and
        WorkerLost if no worker was available to try the model.

        `like` describes the CPU's file of a compiled model, whose inputs and outputs the callers then see. If they
        differ, InterfaceMismatchError is raised, and the client has no model.
        """
        try:
            info = await self._load(model, sha256, kind, like, options)
        except ModelRejected as problem:
            self._models_rejected += 1
            rejected = (sha256, problem.reason)
            level = logging.DEBUG if rejected == self._last_rejected else logging.WARNING
            self._last_rejected = rejected
            logger.log(level, "model %.12s rejected: %s", *rejected)
            raise
        self._models_loaded += 1
        return info

    async def infer(self, features: InputArray, stream: Stream | None = None) -> InferenceResult:
        """Run the model on a float32 array of its input shape, or on uint8 pixels.

        The inference continues `stream`. Without one, it begins from the model's initial state, and leaves none.

        Raises InputRefused, NoModel, InvokeFailed, WorkerLost, Busy. Cancellation during the inference kills the
        worker, since nothing else can stop an inference.
        """

        def fill(into: InputArray) -> None:
            if features.shape != into.shape:
                raise InputRefused(
                    f"the features have shape {features.shape}, but the model takes {into.shape}"
                )
            if into.dtype != features.dtype and into.dtype == np.uint8:
                raise InputRefused(f"the features are {features.dtype}, but pixels are uint8")
            into[...] = features

        _, inference = await self.infer_filled(fill, stream)
        return inference

    async def infer_filled(
        self,
        fill: Callable[[InputArray], M],
        stream: Stream | None = None,
        pixels_for: Callable[[ModelInfo], Pixels] | None = None,
    ) -> tuple[M, InferenceResult]:
        """Run the model on the input that `fill` writes. Return the result of `fill`, and the inference.

        `fill(into)` is called just before the model runs. `into` has the input's shape and holds float32 or uint8
        pixels; `fill` must overwrite all of it and keep no reference to it. If `fill` raises, the model does not run
        and the exception propagates. Otherwise the errors are those of `infer`.

        `pixels_for` replaces the client's `pixels` for this inference. It is called with the model just before `fill`.
        """
        async with self._requests:
            worker = await self._wait_for_worker()
            model = self._model
            if model is None:
                raise NoModel("no model is loaded")
            is_mapped = model.is_single_tensor and stream is None
            pixels = self._pixels if pixels_for is None else pixels_for(model)
            dtype: type[Any] = np.float32 if pixels is None else np.uint8
            into = self._mapped_input(pixels) if is_mapped else np.zeros(model.input.shape, dtype)
            filled = fill(into)
            if pixels is None and not is_finite(into):
                raise InputRefused("the features contain NaN or infinity")
            if is_mapped:
                return filled, await self._run_mapped(worker, model, pixels)
            return filled, await self._run(
                worker, model, pixels, split_flattened(into, model.inputs), stream
            )

    async def infer_named(
        self, fill: Callable[[dict[str, Any]], M], stream: Stream | None = None
    ) -> tuple[M, InferenceResult]:
        """Run the model on named inputs. Return the result of `fill`, and the inference.

        `fill(into)` is called just before the model runs. `into` is a NamedInputs dictionary, and `fill` must store an
        array-like value in it for each input of the model. Dynamic dimensions may have any length, with up to ROWS_MAX
        rows. An image must be uint8 and the first input. The errors are those of `infer_filled`.
        """
        async with self._requests:
            worker = await self._wait_for_worker()
            model = self._model
            if model is None:
                raise NoModel("no model is loaded")
            into = NamedInputs(model.inputs)
            filled = fill(into)
            arrays = arrays_of(into, model.inputs, is_image=self._pixels is not None)
            if model.is_single_tensor and stream is None and arrays[0].shape == model.input.shape:
                self._mapped_input(self._pixels)[...] = arrays[0]
                return filled, await self._run_mapped(worker, model, self._pixels, into.urgency)
            return filled, await self._run(
                worker, model, self._pixels, arrays, stream, into.urgency
            )

    async def _run_mapped(
        self,
        worker: WorkerProcess,
        model: ModelInfo,
        pixels: Pixels | None,
        urgency: Urgency | None = None,
    ) -> InferenceResult:
        """Run a single-input, single-output model on the input in shared memory. Raises as `_run` does."""
        with self._counting_failure():
            answer = await worker.request(
                Verb.INVOKE,
                self._limits.invoke_s(self._load_s),
                text=json.dumps(pixels) if pixels else "",
                urgency=urgency,
            )
            if answer.verb is not Verb.DONE or answer.value > self._invoke_ns_max:
                self._fail(worker, answer)
            output = self._output.copy()
            if not is_finite(output):
                raise OutputNotFinite("the output contains NaN or infinity")
        self._note_success(answer.value)
        return InferenceResult(output, answer.value, model)

    def _mapped_input(self, pixels: Pixels | None) -> InputArray:
        """Return the input in shared memory: as uint8 for an image, and otherwise as float32."""
        return self._input if pixels is None else wire.as_pixels(self._input)

    async def _run(
        self,
        worker: WorkerProcess,
        model: ModelInfo,
        pixels: Pixels | None,
        arrays: Sequence[Array],
        stream: Stream | None,
        urgency: Urgency | None = None,
    ) -> InferenceResult:
        """Run the model on an array for each input. Raises InputRefused, NoRoom, InvokeFailed, WorkerLost."""
        assert self._arrays is not None, "it belongs to the shared memory"
        if self._order is not None:
            arrays = self._order.arrange_inputs(arrays, model)
        try:
            extent = self._arrays.write(arrays)
        except ValueError as problem:
            raise InputRefused(f"the inputs have {problem}") from problem
        except OSError as problem:
            raise NoRoom(f"not enough memory for the inputs: {problem}") from problem
        with self._counting_failure():
            verb = Verb.INVOKE
            if stream is not None and stream.peeks:
                stream.peeks = False
                verb = Verb.PEEK if stream.mark is self._mark else Verb.INVOKE
            elif stream is not None:
                verb = Verb.STEP if stream.mark is self._mark else Verb.BEGIN
                stream.mark = self._mark = object()
            answer = await worker.request(
                verb,
                self._limits.invoke_s(self._load_s),
                value=extent.header_bytes,
                text=json.dumps(pixels) if pixels else "",
                urgency=urgency,
            )
            if answer.verb is not Verb.DONE or answer.value > self._invoke_ns_max:
                self._fail(worker, answer)
            try:
                outputs = read_outputs(self._arrays, answer.tail, extent.end, model.outputs)
            except (ValueError, OSError) as problem:  # a malicious model may control the worker
                reason = f"sent {problem}"
                worker.kill(reason)
                raise WorkerLost(reason) from problem
        self._note_success(answer.value)
        if self._order is not None:
            outputs = self._order.arrange_outputs(outputs)
        names = [tensor.name for tensor in model.outputs]
        row = flatten_outputs(outputs, model.outputs)
        return InferenceResult(
            row, answer.value, model, None, dict(zip(names, outputs, strict=True))
        )

    def _fail(self, worker: WorkerProcess, answer: wire.WorkerMessage) -> NoReturn:
        """Raise the error for a failed inference: InputRefused, InvokeFailed or WorkerLost."""
        if answer.verb is Verb.REFUSED:
            raise InputRefused(answer.text)
        if answer.verb is not Verb.DONE:
            raise InvokeFailed(answer.text)
        reason = f"reported an inference of {answer.value / 1e9:g} s"
        worker.kill(reason)  # a malicious model may control the worker
        raise WorkerLost(reason)

    @contextlib.contextmanager
    def _counting_failure(self) -> Iterator[None]:
        """Count an inference that raises or is cancelled as failed, unless its input was at fault."""
        try:
            yield
        except BaseException as problem:
            self._inferences_failed += not isinstance(problem, InputRefused)
            raise

    def _note_success(self, invoke_ns: int) -> None:
        self.fastest_ns = min(self.fastest_ns, invoke_ns)
        self._inferences += 1
        self._losses_in_row = 0

    def statistics(self) -> ClientStatistics:
        """Return the current statistics."""
        worker = self._current_worker
        return ClientStatistics(
            inferences=self._inferences,
            inferences_failed=self._inferences_failed,
            models_loaded=self._models_loaded,
            models_rejected=self._models_rejected,
            workers_lost=self._workers_lost,
            workers_started=self._workers_started,
            worker_pid=worker.pid if worker is not None else None,
            runtime=self._runtime,
            last_loss=self._last_loss,
        )

    async def _load(
        self, model: bytes, sha256: str, kind: Kind, like: ModelInfo | None, options: ModelOptions
    ) -> ModelInfo:
        """Load a model, without updating the statistics."""
        if len(model) > self._limits.model_bytes_max:
            raise ModelRejected(
                f"the model has {len(model)} bytes; the limit is {self._limits.model_bytes_max}"
            )
        with contextlib.ExitStack() as cleanup:
            try:
                file = cleanup.enter_context(wire.nameless_file())
                # Copy in a thread: the pages of 4 MB take 10 ms to allocate (measured).
                await run_to_completion(asyncio.to_thread(_write, file, model))
                bindings = (
                    *options.bindings,
                    _softmax_of(options, like),
                    _integers_of(options, like),
                    _ranges_of(options, like),
                )
                _write(file, json.dumps(bindings).encode())
            except OSError as problem:
                raise NoRoom(f"not enough memory for the model: {problem}") from problem
            async with self._requests:
                worker = await self._wait_for_worker()
                assert self._memory is not None
                try:
                    answer = await self._ask_to_load(worker, file, len(model), kind)
                    size = min(answer.value, wire.DESCRIPTION_BYTES_MAX)
                    loaded = wire.unpack_loaded(os.pread(self._memory.fileno(), size, 0))
                    flat_input, flat_output = (
                        flattened_info(loaded.inputs),
                        flattened_info(loaded.outputs),
                    )
                    if loaded.is_single_tensor:
                        self._input, self._output = wire.map_tensors(
                            self._memory.fileno(), flat_input, flat_output
                        )
                except OSError as problem:  # the worker already uses the new model
                    worker.kill(f"has tensors that cannot be mapped here: {problem}")
                    raise NoRoom(f"not enough memory for its tensors: {problem}") from problem
                except ValueError as problem:  # a malicious model may control the worker
                    worker.kill(f"sent {problem}")
                    raise ModelRejected(f"the worker sent {problem} while loading it") from problem
                except WorkerLost as problem:
                    if self._supervision is None:
                        raise
                    if problem.reason.startswith(KILLED):
                        raise NoRoom(
                            f"the worker {problem.reason} while loading the model, as happens if memory runs out"
                        ) from problem
                    if problem.reason.startswith(LATE):
                        raise LoadTimeoutError(
                            f"the worker {problem.reason} while loading the model"
                        ) from problem
                    raise ModelRejected(
                        f"the worker {problem.reason} while loading it"
                    ) from problem
                cleanup.pop_all()
                if self._model_file is not None:
                    self._model_file.close()
                self._model_file = file
                self._model = self._order = None
                info = ModelInfo(
                    sha256,
                    len(model),
                    flat_input,
                    flat_output,
                    kind,
                    loaded.runtime,
                    options.describe_inputs(loaded.inputs),
                    options.describe_outputs(loaded.outputs),
                    loaded.is_single_tensor,
                    options.state_of(loaded.state),
                    options.joined,
                    stated_classes(model),
                    bool(options.feedback),
                )
                if like is not None:
                    self._order = match_tensors(info, like)
                    info = like._replace(
                        sha256=sha256, model_bytes=len(model), kind=kind, runtime=info.runtime
                    )
                self._model, self.streams = info, info.streams
                return info

    async def _ask_to_load(
        self, worker: WorkerProcess, file: BinaryIO, model_bytes: int, kind: Kind
    ) -> wire.WorkerMessage:
        """Send a model to the worker. Raises ModelRejected, NoRoom, WorkerLost."""
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        self._mark = object()
        answer = await worker.request(
            Verb.LOAD,
            self._limits.load_timeout_s,
            value=model_bytes,
            text=kind,
            file=file.fileno(),
        )
        if answer.verb is Verb.NO_ROOM:
            raise NoRoom(f"not enough memory for its tensors: {answer.text}")
        if answer.verb is not Verb.LOADED:
            raise ModelRejected(answer.text)
        # Opening an accelerator takes seconds, which says nothing about inference time.
        if not kind.traits.accelerator:
            self._load_s = loop.time() - started_s
        return answer

    @property
    def _current_worker(self) -> WorkerProcess | None:
        """The worker, if it is usable."""
        worker = self._worker
        if worker is None or worker.lost.is_set() or self._supervision is None:
            return None
        return worker

    async def _wait_for_worker(self) -> WorkerProcess:
        """Wait for a usable worker. Raises WorkerLost."""
        worker = self._current_worker
        if worker is not None:
            return worker  # skip the time-out, which costs 4 us per inference even without waiting (measured)
        with contextlib.suppress(TimeoutError):
            async with time_limit(self._limits.recovery_wait_s):
                while self._supervision is not None:
                    self._worker_changed.clear()
                    await self._worker_changed.wait()
                    if self._current_worker is not None:
                        return self._current_worker
                raise WorkerLost("is not started")
        raise WorkerLost(
            f"was unavailable for {self._limits.recovery_wait_s:g} s: {self._last_loss}"
        )

    async def _supervise(self, memory: BinaryIO, worker: WorkerProcess) -> None:
        """Replace each lost worker, until cancelled."""
        if self._on_loss is not None:
            self._last_loss = await worker.wait_lost()
            self._on_loss(self._last_loss)
            return
        while True:
            self._record_loss(await worker.wait_lost())
            self._worker = None
            while self._worker is None:
                await asyncio.sleep(self._pause_s())
                try:
                    self._worker = worker = await self._start_worker(memory)
                except (InferenceError, OSError) as problem:
                    self._record_loss(str(problem))
            self._worker_changed.set()

    async def _start_worker(self, memory: BinaryIO) -> WorkerProcess:
        """Start a worker with the last good model. Raises InferenceError, OSError."""
        worker = await WorkerProcess.start(
            self._fork_server, memory.fileno(), self._settings, self._limits
        )
        self._workers_started += 1
        self._runtime = worker.runtime
        if self._model is not None and self._model_file is not None:
            try:
                model = self._model
                await self._ask_to_load(worker, self._model_file, model.model_bytes, model.kind)
            except BaseException:
                await worker.close()
                raise
        return worker

    def _record_loss(self, reason: str) -> None:
        self._workers_lost += 1
        self._losses_in_row += 1
        # Warn only once about a repeated loss: its cause may last for months.
        repeated = self._losses_in_row > 1 and reason == self._last_loss
        self._last_loss = reason
        level = logging.DEBUG if repeated or reason.startswith(CANCELLED) else logging.WARNING
        logger.log(level, "inference worker lost (%d in a row): %s", self._losses_in_row, reason)

    def _pause_s(self) -> float:
        """Return the back-off before the next start, in seconds."""
        if self._losses_in_row <= 1:
            return 0.0
        doublings = min(self._losses_in_row - 2, 32)
        pause_s: float = self._limits.restart_backoff_s * 2**doublings
        return min(pause_s, self._limits.restart_backoff_max_s)


def _write(file: BinaryIO, model: bytes) -> None:
    """Write the whole model. Raises OSError."""
    if file.write(model) != len(model):  # a short write means that memory ran out
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class _BoundedLock:
    """A fair async lock with a bounded queue. Excess callers get Busy, since their features would be stale.

    This is a class because `asynccontextmanager` would cost each inference 2 us (measured).

    Args:
        waiting_max: Number of callers that may wait.

    Attributes:
        unbounded: The underlying lock, for callers that must not be refused.
    """

    def __init__(self, waiting_max: int) -> None:
        self.unbounded = asyncio.Lock()
        self._waiting = 0
        self._waiting_max = waiting_max

    async def __aenter__(self) -> None:
        if self._waiting >= self._waiting_max:
            raise Busy(f"{self._waiting} callers are already waiting")
        self._waiting += 1
        try:
            await self.unbounded.acquire()
        finally:
            self._waiting -= 1

    async def __aexit__(self, *_: object) -> None:
        self.unbounded.release()


def _softmax_of(options: ModelOptions, like: ModelInfo | None) -> tuple[int, str] | None:
    """Return index and name of the output that needs a softmax, if any. A compiled file follows the CPU's, `like`."""
    for at, output in enumerate(like.outputs if like is not None else ()):
        if output.softmax:
            return at, output.graph_name or output.name
    return options.softmax_output


def _ranges_of(options: ModelOptions, like: ModelInfo | None) -> list[tuple[int, str, Bounds]]:
    """Return index, name and bounds of each output that is clipped. A compiled file follows the CPU's, `like`."""
    if like is None:
        return options.clipped_outputs
    return [
        (at, output.graph_name or output.name, output.bounds)
        for at, output in enumerate(like.outputs)
        if output.bounds
    ]


def _integers_of(options: ModelOptions, like: ModelInfo | None) -> tuple[str, ...]:
    """Return the names of the tensors that are declared as integers.

    A compiled file inherits them from the CPU's file, `like`, under both their public names and their graph names.
    """
    if like is None:
        return options.integers
    unscaled = [tensor for tensor in (*like.inputs, *like.outputs) if tensor.is_unscaled]
    return tuple(name for tensor in unscaled for name in (tensor.name, tensor.graph_name))
