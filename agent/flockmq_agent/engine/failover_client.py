"""Inference client with failover between model versions, and from an Edge TPU to the CPU.

Each version has its own CPU worker process. `prepare` loads a version beside the active one. `use` switches versions
between two inferences; an inference in progress finishes in its own worker. `retire` then ends the old worker. The
previous version may be set as a fallback, which answers when the active version fails.

A version with an Edge TPU file also runs on an accelerator, in one extra worker (`edge_tpu/runner.py`). After each
`use`, the CPU answers until the Edge TPU has loaded and checked the version. If an inference fails on the Edge TPU, the
CPU handles the same input at once, so losing the accelerator delays one inference by at most its time-out.

Each loaded version costs one worker, so there are two during a rollout and the standby after it, and one more for an
Edge TPU. With a model of 4 MB, a worker has 40 MB resident, of which 13 MB are private (measured).

A streaming model keeps its state from one inference to the next, except for calls with `is_reading=False`. The state is
reset when another worker takes over, and after each switch of versions.

Call `start` first and `stop` last, in one event loop.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, Protocol, Self, TypeVar

from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    InvokeFailed,
    ModelRejected,
    OutputNotFinite,
)
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuRunner
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.model_options import AS_DECLARED, ModelOptions
from flockmq_agent.engine.results import (
    Busy,
    ClientStatistics,
    NoModel,
    Stream,
    WorkerLost,
)
from flockmq_agent.engine.tensors.compiled_order import ShapeNotCompiledError
from flockmq_agent.engine.versions import LoadedVersion
from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
from flockmq_broker.api.runtime import get_logger, return_free_memory

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
    from flockmq_agent.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.engine.tensors.image_input import Pixels
    from flockmq_agent.engine.versions import Check, ModelFile


logger = get_logger(__name__)

M = TypeVar("M")

START_RETRY_S: Final = 30.0
"""Delay before retrying a worker that failed to start. Missing memory or a missing runtime may become available."""
TRIM_DELAY_S: Final = 0.5
"""Time from a change of versions until free memory is returned to the kernel. By then the caller has dropped its copy
of the model's files, and the first results are out. The value is an estimate, not measured."""


async def _accept_any(cpu: InferenceClient, compiled: InferenceClient, info: ModelInfo) -> str:
    """Accept any file."""
    del cpu, compiled, info
    return ""


NO_STATISTICS: Final = ClientStatistics(0, 0, 0, 0, 0, 0, None, "", "")


class InferenceWatcher(Protocol):
    """Observer of the active version's inferences and failures."""

    def add_inference(self, kind: Kind, invoke_ns: int) -> None:
        """Record a successful inference by a model file of this kind."""

    def add_failure(self, reason: str) -> None:
        """Record a failure on the CPU. Failures caused by the input are not reported."""


class FailoverClient:
    """Runs inferences on the Edge TPU if possible, otherwise on the CPU. Used like `InferenceClient`.

    Args:
        limits: Limits of the CPU workers.
        num_threads: Number of runtime threads in each CPU worker.
        edge_tpu: The request for an accelerator; None to use only the CPU.
        pixels: Image normalisation; see `InferenceClient`.
        nice: Niceness of the workers; see `InferenceClient`.
        foreign_inputs: Whether other devices or programs choose the inputs. An output that is not finite is then not
            blamed on the version.
    """

    def __init__(
        self,
        limits: InferenceLimits | None = None,
        *,
        num_threads: int = 1,
        edge_tpu: EdgeTpuPreference | None = None,
        pixels: Pixels | None = None,
        nice: int = 0,
        foreign_inputs: bool = False,
    ) -> None:
        self._limits = limits or InferenceLimits()
        self._num_threads = num_threads
        self._pixels = pixels
        self._nice = nice
        self._foreign_inputs = foreign_inputs
        self._tpu = edge_tpu and EdgeTpuRunner(edge_tpu, self._limits, pixels, nice)
        self._fork_server: SharedForkServer | None = None
        self._serving: LoadedVersion | None = None
        self._fallback: LoadedVersion | None = None
        self._clients: list[InferenceClient] = []
        """Clients of all workers that have not ended."""
        self._ended_workers = NO_STATISTICS
        """Summed statistics of the workers that have ended."""
        self._retiring: set[asyncio.Task[None]] = set()
        self._trim: asyncio.TimerHandle | None = None
        self.start_problem = ""
        """Why `start_with_retries` has not succeeded yet; empty before its first failure, and after its success."""
        self.stream = Stream()
        self.streams = False
        """Whether the active version is a streaming model."""
        self.watcher: InferenceWatcher | None = None
        """Observer of the active version's results."""

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        """Check that workers can be started, and supervise the Edge TPU. Raises RuntimeUnavailable, WorkerLost."""
        self._fork_server = (
            SharedForkServer.hold()
        )  # keeps the fork server running until the first version arrives
        try:
            await self._end(await self._worker())
        except BaseException:
            await self._release_fork_server()
            raise
        if self._tpu is not None:
            self._tpu.start()

    async def start_with_retries(self, consequence: str) -> None:
        """Call `start` every START_RETRY_S until it succeeds. Log each new error, after the text `consequence`."""
        while True:
            try:
                await self.start()
            except (InferenceError, OSError) as error:
                if str(error) != self.start_problem:
                    logger.error("%s: %s", consequence, error)
                self.start_problem = str(error)
                await asyncio.sleep(START_RETRY_S)
            else:
                self.start_problem = ""
                return

    async def stop(self) -> None:
        """Stop all workers and wait until they have ended."""
        if self._tpu is not None:
            await self._tpu.stop()
        self._serving = self._fallback = None
        await asyncio.gather(*(client.stop() for client in self._clients), *self._retiring)
        self._ended_workers = _sum(
            self._ended_workers, *(client.statistics() for client in self._clients)
        )
        self._clients.clear()  # clients hold memory, and `start` may be called again
        if self._trim is not None:
            self._trim.cancel()
        await self._release_fork_server()

    async def prepare(
        self,
        files: Mapping[Kind, ModelFile],
        check: Check = _accept_any,
        begin: Callable[[], Awaitable[None]] | None = None,
        late_tries: int = 0,
        options: ModelOptions = AS_DECLARED,
    ) -> LoadedVersion:
        """Load a version in a new worker, beside the active version.

        `begin` is called after the worker has started and before it loads a file. `check` tests the Edge TPU file once
        the accelerator has loaded it. `late_tries` is the number of earlier time-outs of this version; each extends the
        time-outs for loading and for inferences. Raises the errors of `InferenceClient.start`, `InferenceClient.load`
        and `begin`.
        """
        client = await self._worker(late_tries)
        try:
            if begin is not None:
                await begin()
            info = await _load(client, files, options)
        except BaseException:
            await self._end(client)
            raise
        return LoadedVersion(client, info, files.get(Kind.EDGETPU), check)

    def use(self, version: LoadedVersion | None, fallback: LoadedVersion | None = None) -> None:
        """Activate a version from the next inference on, and set the fallback for its failures.

        If `version` is None, inferences raise NoModel.
        """
        if version is not self._serving:
            self.stream.restart()
        self.streams = version is not None and version.info.streams
        self._serving, self._fallback = version, fallback
        if self._tpu is not None:
            self._tpu.use(version)
        self._trim_soon()

    def retire(self, version: LoadedVersion) -> None:
        """End a version's worker after its current inference."""
        if self._fallback is version:
            self._fallback = None
        task = asyncio.create_task(self._end(version.client))
        self._retiring.add(task)
        task.add_done_callback(self._retiring.discard)

    async def retired(self) -> None:
        """Wait until the workers of all retired versions have ended."""
        if self._retiring:
            await asyncio.wait(self._retiring)

    def infer_filled(
        self,
        fill: Callable[[InputArray], M],
        *,
        is_reading: bool = True,
        pixels_for: Callable[[ModelInfo], Pixels] | None = None,
    ) -> Coroutine[Any, Any, tuple[M, InferenceResult]]:
        """Run the model on the array that `fill` writes. `fill` may be called again after each worker failure."""
        return self._infer(
            lambda client: client.infer_filled(
                fill, self.stream if client.streams and is_reading else None, pixels_for
            )
        )

    def infer_named(
        self, fill: Callable[[dict[str, Any]], M], *, is_reading: bool = True
    ) -> Coroutine[Any, Any, tuple[M, InferenceResult]]:
        """Run the model on the named inputs that `fill` stores. `fill` may be called again after a worker failure."""
        return self._infer(
            lambda client: client.infer_named(
                fill, self.stream if client.streams and is_reading else None
            )
        )

    async def _infer(
        self, run: Callable[[InferenceClient], Awaitable[tuple[M, InferenceResult]]]
    ) -> tuple[M, InferenceResult]:
        """Run the model in the first worker that does not fail."""
        if self._tpu is not None and (client := self._tpu.client) is not None:
            try:
                result = await run(client)
            except (ShapeNotCompiledError, OutputNotFinite, Busy):
                pass  # the accelerator works, but only the CPU can answer this input
            except (WorkerLost, InvokeFailed) as problem:
                subject = (
                    "its worker" if isinstance(problem, WorkerLost) else "an inference failed:"
                )
                self._tpu.note_failure(client, f"{subject} {problem.reason}")
            else:
                self._tpu.note_success()
                if self.watcher is not None and self._tpu.client is client:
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
        """Return the summed statistics of all CPU workers, with the process id of the active worker."""
        total = _sum(self._ended_workers, *(client.statistics() for client in self._clients))
        if self._serving is None:
            return total
        now = self._serving.client.statistics()
        return replace(total, worker_pid=now.worker_pid, runtime=now.runtime)

    @property
    def pids(self) -> list[int]:
        """The process ids of all workers, with the standby's and the Edge TPU's."""
        clients = [*self._clients, self._tpu.client if self._tpu is not None else None]
        return [
            pid
            for client in clients
            if client is not None and (pid := client.statistics().worker_pid)
        ]

    def remember_edge_tpu(self, state: Path) -> None:
        """Keep a record in the state folder of whether the device has ever had an Edge TPU. Call before `start`."""
        if self._tpu is not None:
            self._tpu.remember_in(state)

    def problems(self) -> Iterable[ProblemFinding]:
        """Yield a problem if the CPU runs a version that an Edge TPU should run."""
        return () if self._tpu is None else self._tpu.problems()

    @property
    def wants_compiled(self) -> bool:
        """Whether this device can use a version's Edge TPU file."""
        return self._tpu is not None and self._tpu.is_available

    @property
    def reason(self) -> str:
        """Why the Edge TPU is not in use; empty if it is."""
        return "edge_tpu is off" if self._tpu is None else self._tpu.reason

    @property
    def in_use(self) -> ModelInfo | None:
        """The model that will run the next inference."""
        if self._tpu is not None and self._tpu.client is not None:
            return self._tpu.client.model
        return self._serving.info if self._serving is not None else None

    @property
    def processor(self) -> str:
        """What runs the next inference: `CPU`, `GPU`, or an accelerator such as `Edge TPU`; empty without a model."""
        if (info := self.in_use) is None:
            return ""
        return info.kind.traits.accelerator or ("GPU" if "GPU" in info.runtime else "CPU")

    def describe_runtime(self, *, expects_edge_tpu: bool = False) -> str:
        """Return the runtime of the next inference, and why that is not an expected Edge TPU; empty without a model."""
        if (info := self.in_use) is None:
            return ""
        why_not = self.reason if expects_edge_tpu else ""
        return f"{info.runtime}, no Edge TPU: {why_not}" if why_not else info.runtime

    def _fallback_for(
        self, version: LoadedVersion, problem: InferenceError
    ) -> LoadedVersion | None:
        """Return the version that retries an input after `version` has failed; None if there is no fallback."""
        if self._serving is not version:
            return self._serving  # the failed version was replaced in the meantime
        input_at_fault = self._foreign_inputs and isinstance(problem, OutputNotFinite)
        if self.watcher is not None and not input_at_fault:
            self.watcher.add_failure(problem.reason)
        return self._fallback

    async def _release_fork_server(self) -> None:
        """Release this client's reference to the fork server."""
        fork_server, self._fork_server = self._fork_server, None
        if fork_server is not None:
            await fork_server.release()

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
            self._trim_soon()

    def _trim_soon(self) -> None:
        """Return the memory that a version's files took, after the version has come into use or has failed."""
        if self._trim is not None:
            self._trim.cancel()
        self._trim = asyncio.get_running_loop().call_later(TRIM_DELAY_S, return_free_memory)


async def _load(
    client: InferenceClient, files: Mapping[Kind, ModelFile], options: ModelOptions
) -> ModelInfo:
    """Load the first file that a version's own worker accepts."""
    kinds = [kind for kind in Kind if kind in files and not kind.traits.has_own_worker]
    for kind in kinds:
        try:
            return await client.load(*files[kind], kind, options=options)
        except ModelRejected as problem:
            if kind.traits.accelerator:
                logger.warning("the %s is not used: %s", kind.traits.accelerator, problem.reason)
            if kind is kinds[-1]:
                raise
    raise ModelRejected("the version has no file for the CPU")


def _sum(*counted: ClientStatistics) -> ClientStatistics:
    """Sum the statistics of several workers. The result has no process id."""
    return ClientStatistics(
        inferences=sum(counts.inferences for counts in counted),
        inferences_failed=sum(counts.inferences_failed for counts in counted),
        models_loaded=sum(counts.models_loaded for counts in counted),
        models_rejected=sum(counts.models_rejected for counts in counted),
        workers_lost=sum(counts.workers_lost for counts in counted),
        workers_started=sum(counts.workers_started for counts in counted),
        worker_pid=None,
        runtime=next((counts.runtime for counts in reversed(counted) if counts.runtime), ""),
        last_loss=next((counts.last_loss for counts in reversed(counted) if counts.last_loss), ""),
    )
