"""Runs several versions of a model side by side, on the processor and on an Edge TPU.

Each version has a worker process of its own on the processor. `prepare` loads a version beside the one in use. `use`
switches between two inferences; a current inference ends in its own worker. `retire` ends a worker afterwards. The
previous version may be named as a fallback; it answers when the one in use fails.

A version with a file for the Edge TPU also runs there, in one more worker that reloads, since only one process can open
the accelerator. After each `use`, the processor answers until the Edge TPU has loaded the version and passed its
sample. If an inference fails there for any reason, the processor handles the same input at once. A lost worker is
restarted (`inference_client.py`); after another failure, the Edge TPU is not used for TPU_RETRY_S. So losing the
accelerator delays one inference by INVOKE_TIMEOUT_S at most.

Each loaded version costs a worker: two while one is tried or watched, and one more for an Edge TPU. Each has 13 MB of
its own, of 40 MB resident, with a model of 4 MB (measured).

Call `start` first and `stop` last, in one event loop. `reason` is why the Edge TPU is not in use. An unexpected
exception in its supervision is logged and shown there, and retried after TPU_RETRY_S.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, Self, TypeVar

from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    InvokeFailed,
    ModelRejected,
    OutputNotFinite,
)
from flockmq_agent.inference.engine.inference_client import InferenceClient
from flockmq_agent.inference.engine.limits import InferenceLimits
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.results import Busy, ClientStatistics, NoModel, WorkerLost
from flockmq_agent.inference.engine.runtimes.edgetpu import plugged_in
from flockmq_agent.inference.engine.worker.fork_server.shared import SharedTemplate
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Mapping

    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.inference.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.inference.engine.runtimes.edgetpu import EdgeTpu
    from flockmq_agent.inference.engine.tensors.image_input import Pixels

    Check = Callable[[InferenceClient, ModelInfo], Awaitable[str]]

__all__ = ["FailoverClient", "LoadedVersion", "ModelFile", "Watcher"]

logger = get_logger(__name__)

M = TypeVar("M")

TPU_RETRY_S: Final = 10.0
"""Interval for looking for a missing accelerator, and pause after a failure of one. Guess."""
OPEN_BACKOFF_S: Final = 30.0
"""Longest pause between starts of its worker. Each start resets the accelerator. Guess."""
INVOKE_TIMEOUT_S: Final = 2.0
"""Longest inference on the Edge TPU. The slowest first one known takes 154 ms (coral/edgetpu #451). Three seconds
without a result would be too long."""


async def _accept_any(client: InferenceClient, info: ModelInfo) -> str:
    """Accept any file."""
    del client, info
    return ""


NO_STATISTICS: Final = ClientStatistics(0, 0, 0, 0, 0, 0, None, "", "")


class ModelFile(NamedTuple):
    """A model file and its SHA-256 in lower-case hex."""

    data: bytes
    sha256: str


class LoadedVersion(NamedTuple):
    """A loaded version with its own worker."""

    client: InferenceClient
    info: ModelInfo
    """Describes its file for the processor."""
    compiled: ModelFile | None
    """Its file for the Edge TPU."""
    check: Check
    """Checks that file after it was loaded there. Returns what is wrong; empty if nothing."""


class Watcher(Protocol):
    """Receives the results of inferences of the version in use."""

    def add_inference(self, kind: Kind, invoke_ns: int) -> None:
        """Record an inference by a file of this kind."""

    def add_failure(self, reason: str) -> None:
        """Record a failure on the processor, unless the input was at fault."""


class FailoverClient:
    """Runs inferences on the Edge TPU if possible, otherwise on the processor. Used like `InferenceClient`.

    Args:
        limits: Limits of the workers on the processor.
        num_threads: Threads of their runtime.
        edge_tpu: The accelerator; None to use none.
        always: Whether to try it even if the kernel shows none.
        pixels: As in `InferenceClient`.
        nice: The same.
        guests: Whether others choose the inputs. If one makes the output infinite, that is not the version's fault.
    """

    def __init__(
        self,
        limits: InferenceLimits | None = None,
        *,
        num_threads: int = 1,
        edge_tpu: EdgeTpu | None = None,
        always: bool = False,
        pixels: Pixels | None = None,
        nice: int = 0,
        guests: bool = False,
    ) -> None:
        self._limits = limits or InferenceLimits()
        self._num_threads = num_threads
        self._edge_tpu = edge_tpu
        self._always = always
        self._pixels = pixels
        self._nice = nice
        self._guests = guests
        self._tpu_limits = replace(
            self._limits,
            invoke_timeout_s=min(INVOKE_TIMEOUT_S, self._limits.invoke_timeout_s),
            restart_backoff_max_s=OPEN_BACKOFF_S,
        )
        self._template: SharedTemplate | None = None
        self._serving: LoadedVersion | None = None
        self._fallback: LoadedVersion | None = None
        self._clients: list[InferenceClient] = []
        """Clients of all workers that have not ended."""
        self._ended_workers = NO_STATISTICS
        """Counts of the workers that have ended."""
        self._retiring: set[asyncio.Task[None]] = set()
        self._tpu: InferenceClient | None = None
        self._tpu_file: ModelFile | None = None
        self._current = ""
        """Digest of the file on the Edge TPU, if it belongs to the version in use."""
        self._trusted_from_s = 0.0
        self._changed = asyncio.Event()
        self._supervision: asyncio.Task[None] | None = None
        self.watcher: Watcher | None = None
        """Receives the results of the version in use."""
        self.reason = "" if edge_tpu is not None else "edge_tpu is off"
        """Why the Edge TPU is not in use; empty if it is."""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Check that workers can be started, and supervise the Edge TPU. Raises RuntimeUnavailable, WorkerLost."""
        self._template = SharedTemplate.hold()  # keeps it running until the first version arrives
        try:
            await self._end(await self._worker())
        except BaseException:
            await self._release_template()
            raise
        if self._edge_tpu is not None:
            self._supervision = asyncio.create_task(self._supervise_tpu(self._edge_tpu))

    async def stop(self) -> None:
        """Stop all workers and wait until they have ended."""
        keeping, self._supervision = self._supervision, None
        if keeping is not None:
            keeping.cancel()
            await asyncio.gather(keeping, return_exceptions=True)
        if self._tpu is not None:
            await self._tpu.stop()
            self._tpu = None
        self._serving = self._fallback = None
        await asyncio.gather(*(client.stop() for client in self._clients), *self._retiring)
        self._ended_workers = _sum(
            self._ended_workers, *(client.statistics() for client in self._clients)
        )
        self._clients.clear()  # they hold memory, and `start` may follow
        await self._release_template()

    async def prepare(
        self,
        files: Mapping[Kind, ModelFile],
        check: Check = _accept_any,
        begin: Callable[[], Awaitable[None]] | None = None,
        late_tries: int = 0,
    ) -> LoadedVersion:
        """Load a version in a worker of its own, beside the one in use.

        `begin` is called once there is a worker, before it loads a file. `check` tests the file for the Edge TPU after
        it was loaded there. `late_tries` is how often the version was late before, since it then gets more time, also
        for its inferences. Raises the same as `InferenceClient.start` and `load`, and what `begin` raises.
        """
        client = await self._worker(late_tries)
        try:
            if begin is not None:
                await begin()
            info = await _load(client, files)
        except BaseException:
            await self._end(client)
            raise
        return LoadedVersion(client, info, files.get(Kind.EDGETPU), check)

    def use(self, version: LoadedVersion | None, fallback: LoadedVersion | None = None) -> None:
        """Use a version from the next inference on, and set the fallback for its failures.

        Without a version there are no inferences.
        """
        self._serving, self._fallback = version, fallback
        self._current, self._tpu_file = "", version.compiled if version is not None else None
        if self._edge_tpu is not None and self._tpu_file is None:
            self._set_reason("the version has no file for the Edge TPU")
        self._changed.set()

    def retire(self, version: LoadedVersion) -> None:
        """End a version's worker after its current inference."""
        if self._fallback is version:
            self._fallback = None
        task = asyncio.create_task(self._end(version.client))
        self._retiring.add(task)
        task.add_done_callback(self._retiring.discard)

    def infer_filled(
        self, fill: Callable[[InputArray], M]
    ) -> Coroutine[Any, Any, tuple[M, InferenceResult]]:
        """Run the model; see `InferenceClient.infer_filled`. `fill` may be called once for each worker that fails."""
        return self._infer(lambda client: client.infer_filled(fill))

    def infer_named(
        self, fill: Callable[[dict[str, Any]], M]
    ) -> Coroutine[Any, Any, tuple[M, InferenceResult]]:
        """Run the model; see `InferenceClient.infer_named`. `fill` may be called once for each worker that fails."""
        return self._infer(lambda client: client.infer_named(fill))

    async def _infer(
        self, run: Callable[[InferenceClient], Awaitable[tuple[M, InferenceResult]]]
    ) -> tuple[M, InferenceResult]:
        """Run the model in the first worker that does not fail."""
        tpu = self._usable_tpu()
        if tpu is not None:
            try:
                result = await run(tpu)
            except (WorkerLost, InvokeFailed, Busy, NoModel) as problem:
                self._set_reason(problem.reason)
                self._trusted_from_s = asyncio.get_running_loop().time() + TPU_RETRY_S
            else:
                self._set_reason("")
                if self.watcher is not None and self._usable_tpu() is tpu:
                    self.watcher.add_inference(Kind.EDGETPU, result[1].invoke_ns)
                return result
        version = self._serving
        if version is None:
            raise NoModel("no model is loaded")
        try:
            result = await run(version.client)
        except (WorkerLost, InvokeFailed) as problem:
            other = self._fallback_for(version, problem)
            if other is None:
                raise
            return await run(other.client)
        if self.watcher is not None and self._serving is version:
            self.watcher.add_inference(version.info.kind, result[1].invoke_ns)
        return result

    def statistics(self) -> ClientStatistics:
        """Return the counts of all workers on the processor, with the process id of the one in use."""
        found = _sum(self._ended_workers, *(client.statistics() for client in self._clients))
        if self._serving is None:
            return found
        now = self._serving.client.statistics()
        return replace(found, worker_pid=now.worker_pid, runtime=now.runtime)

    @property
    def wants_compiled(self) -> bool:
        """Whether this device can use a version's file for the Edge TPU."""
        wanted = self._always or self._tpu is not None or plugged_in() != ""
        return self._edge_tpu is not None and wanted

    @property
    def in_use(self) -> ModelInfo | None:
        """The model of the next inference."""
        tpu = self._usable_tpu()
        if tpu is not None:
            return tpu.model
        return self._serving.info if self._serving is not None else None

    def _usable_tpu(self) -> InferenceClient | None:
        tpu = self._tpu
        if tpu is None or not self._current or not tpu.ready:
            return None
        return tpu if asyncio.get_running_loop().time() >= self._trusted_from_s else None

    def _fallback_for(
        self, version: LoadedVersion, problem: InferenceError
    ) -> LoadedVersion | None:
        """Return the version that handles an input after this one failed; None if there is none."""
        if self._serving is not version:
            return self._serving  # it was replaced meanwhile
        innocent = self._guests and isinstance(problem, OutputNotFinite)
        if self.watcher is not None and not innocent:
            self.watcher.add_failure(problem.reason)
        return self._fallback

    async def _release_template(self) -> None:
        """Release the template."""
        template, self._template = self._template, None
        if template is not None:
            await template.release()

    async def _worker(self, late_tries: int = 0) -> InferenceClient:
        """Start a worker without a model. Raises RuntimeUnavailable, WorkerLost."""
        client = InferenceClient(
            self._limits.after(late_tries),
            num_threads=self._num_threads,
            pixels=self._pixels,
            nice=self._nice,
        )
        await client.start()
        self._clients.append(client)
        return client

    async def _end(self, client: InferenceClient) -> None:
        """End a worker after its current inference."""
        await client.finish()
        if client in self._clients:
            self._clients.remove(client)
            self._ended_workers = _sum(self._ended_workers, client.statistics())

    async def _supervise_tpu(self, edge_tpu: EdgeTpu) -> None:
        """Keep a worker for the Edge TPU with the version in use, until cancelled."""
        while True:
            try:
                if self._tpu is None:
                    await self._open(edge_tpu)
                if self._tpu is not None and self._tpu_file is not None and not self._current:
                    await self._load_on_tpu(self._tpu, self._tpu_file)
            except Exception as defect:
                reason = f"unexpected error: {type(defect).__name__}: {defect}"
                if reason != self.reason:
                    logger.exception("Edge TPU: unexpected error")
                self._set_reason(reason)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TPU_RETRY_S):
                    await self._changed.wait()
            self._changed.clear()

    async def _open(self, edge_tpu: EdgeTpu) -> None:
        if not self._always and not plugged_in():
            self._set_reason("no Edge TPU is plugged in")
            return
        client = InferenceClient(
            self._tpu_limits,
            kinds=(Kind.EDGETPU,),
            edge_tpu=edge_tpu,
            pixels=self._pixels,
            nice=self._nice,
        )
        try:
            await client.start()
        except (InferenceError, OSError) as problem:
            self._set_reason(str(problem))
        else:
            self._tpu = client

    async def _load_on_tpu(self, tpu: InferenceClient, file: ModelFile) -> None:
        version = self._serving
        assert version is not None, "the file belongs to the version in use"
        try:
            info = await tpu.load(*file, Kind.EDGETPU)
            wrong = _shape_difference(info, version.info) or await version.check(tpu, info)
        except InferenceError as problem:
            self._set_reason(problem.reason)
            return
        if file is not self._tpu_file:
            return
        if wrong:
            self._tpu_file = None  # a retry would fail, too
            self._set_reason(wrong)
        else:
            self._current = file.sha256

    def _set_reason(self, reason: str) -> None:
        """Record why the Edge TPU is not in use; empty if it is."""
        if reason == self.reason:
            return
        self.reason = reason
        if reason:
            # Most devices have none, so this is no warning there.
            expected = self._always or self._tpu is not None
            level = logging.WARNING if expected else logging.DEBUG
            logger.log(level, "inference runs on the processor; Edge TPU: %s", reason)
        else:
            logger.info("inference runs on the Edge TPU")


def _shape_difference(compiled: ModelInfo, info: ModelInfo) -> str:
    """Describe how the shapes of the Edge TPU file differ from those of the other file; empty if they do not."""
    shapes, others = (
        tuple(tensor.shape for tensor in (*each.inputs, *each.outputs)) for each in (compiled, info)
    )
    if shapes == others:
        return ""
    return f"its file for the Edge TPU has the shapes {shapes}, the other one {others}"


async def _load(client: InferenceClient, files: Mapping[Kind, ModelFile]) -> ModelInfo:
    rejected = ModelRejected("the version has no file for a processor")
    for kind in (Kind.TFLITE, Kind.ONNX):
        if kind in files:
            try:
                return await client.load(*files[kind], kind)
            except ModelRejected as problem:
                rejected = problem
    raise rejected


def _sum(*counted: ClientStatistics) -> ClientStatistics:
    """Add the counts of several workers. None of them is the current one."""
    return ClientStatistics(
        inferences=sum(each.inferences for each in counted),
        inferences_failed=sum(each.inferences_failed for each in counted),
        models_loaded=sum(each.models_loaded for each in counted),
        models_rejected=sum(each.models_rejected for each in counted),
        workers_lost=sum(each.workers_lost for each in counted),
        workers_started=sum(each.workers_started for each in counted),
        worker_pid=None,
        runtime=next((each.runtime for each in reversed(counted) if each.runtime), ""),
        last_loss=next((each.last_loss for each in reversed(counted) if each.last_loss), ""),
    )
