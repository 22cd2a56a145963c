"""Runs a detection model on this device, in one worker for all cameras that use it."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar
from weakref import WeakValueDictionary

from flockmq.features.cameras.detection.model_files import read_files
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.backend import InferenceError, LoadTimeoutError, ModelRejected
from flockmq_agent.engine.edge_tpu.ownership import TpuPriority
from flockmq_agent.engine.edge_tpu.picture_check import agree_on_pictures
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.models.limits import LOCAL_MODEL_BYTES_MAX
from flockmq_broker.api.runtime import cancel_and_wait, get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq.features.cameras.options import Options
    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.engine.inference_client import InferenceClient
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.engine.results import InferenceResult, ModelInfo
    from flockmq_agent.engine.tensors.image_input import Pixels
    from flockmq_agent.engine.versions import ModelFile

logger = get_logger(__name__)

M = TypeVar("M")

START_AGAIN_S: Final = 30.0
"""Retry interval for a worker that does not start. It may lack memory, which can change while the device runs."""


class LocalModel:
    """One detection model and its worker process, shared by cameras through reference counting.

    Each camera calls `start` before its first frame and `stop` after its last. The last `stop` ends the worker.

    Args:
        options: The keys of `[sensor]` of a camera that uses the model.
        files: The model files that the worker loads.
        pixels: How pixels are normalised.
    """

    def __init__(self, options: Options, files: dict[Kind, ModelFile], pixels: Pixels) -> None:
        self._options = options
        self._files: dict[Kind, ModelFile] = files
        """The model files; empty while a worker has them loaded."""
        self._pixels = pixels
        self.problem = ""
        """Why the model is not running yet; empty if it is running."""
        self._state: Path | None = None
        self._reset()

    def _reset(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop in which the model runs."""
        preference = EdgeTpuPreference(
            f"the detector {Path(self._options.model).name}", TpuPriority.CAMERA
        )
        self._client = FailoverClient(
            InferenceLimits(model_bytes_max=LOCAL_MODEL_BYTES_MAX),
            num_threads=self._options.threads,
            edge_tpu=preference if self._options.edge_tpu_model else None,
            pixels=self._pixels,
        )
        if self._state is not None:
            self._client.remember_edge_tpu(self._state)
        self._cameras = 0
        """The number of cameras that have called `start` but not `stop`."""
        self._starting: asyncio.Task[ModelInfo] | None = None
        """The task that starts the worker for all cameras."""
        self._stopping = asyncio.Lock()
        """Held while the worker is being stopped."""

    @classmethod
    def of_device(cls, options: Options, pixels: Pixels) -> LocalModel:
        """Return the instance that other cameras with the same files and settings already use, or a new one.

        Raises:
            SensorError: A file cannot be used.
        """
        files = read_files(options)
        digests = tuple(file.sha256 for file in files.values())
        key = (threading.get_ident(), digests, pixels, options.threads)
        model = _IN_USE.get(key)
        if model is None:
            model = _IN_USE[key] = cls(options, files, pixels)
        elif model._starting is None:  # the files may have moved since the last start
            model._options, model._files = options, files
        return model

    async def start(self) -> ModelInfo:
        """Wait until the model runs, and return the description of its inputs and outputs.

        Raises:
            SensorError: The model can never be used.
        """
        loop = asyncio.get_running_loop()
        # The program's previous event loop ended without stopping its cameras.
        if self._loop not in {None, loop}:
            self._reset()
        self._loop = loop
        self._cameras += 1
        if self._starting is None:
            self._starting = asyncio.create_task(self._start(), name="the cameras' model")
        return await asyncio.shield(self._starting)

    async def _start(self) -> ModelInfo:
        """Retry until there is a runtime, and enough memory and time for the model."""
        async with self._stopping:
            started, late_tries = False, 0
        while True:
            try:
                if not started:
                    await self._client.start()
                    started = True
                info = await self._load(late_tries)
            except (InferenceError, OSError) as error:
                if str(error) != self.problem:
                    logger.error("camera: inference is unavailable for now: %s", error)
                self.problem = str(error)
                late_tries += isinstance(error, LoadTimeoutError)
                await asyncio.sleep(START_AGAIN_S)
            else:
                self.problem = ""
                return info

    async def check(self) -> ModelInfo | None:
        """Load the model once, and stop the worker. Return None if no model can run on this machine now.

        Raises:
            SensorError: The model can never be used.
        """
        try:  # without `start`, so that no Edge TPU is opened
            return await self._load(0)
        except (InferenceError, OSError):
            return None  # `flockmq doctor` reports runtimes itself
        finally:
            await self._client.stop()

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`."""
        return await self._client.infer_filled(fill)

    async def stop(self) -> None:
        """Stop the worker, unless other cameras use it."""
        self._cameras -= 1
        if self._cameras:
            return
        starting, self._starting = self._starting, None
        async with self._stopping:
            await cancel_and_wait(starting)
            await self._client.stop()

    def install(self, state: Path) -> None:
        """Take the device's state folder."""
        self._state = state
        self._client.remember_edge_tpu(state)

    def problems(self) -> Iterable[ProblemFinding]:
        """See `EdgeTpuRunner.problems`."""
        return self._client.problems()

    def runs_on(self) -> str:
        """Return the runtime, and why it is not an Edge TPU."""
        return self._client.describe_runtime(expects_edge_tpu=bool(self._options.edge_tpu_model))

    @property
    def runtime(self) -> str:
        """The name of the runtime; empty if the model does not run."""
        return self._client.describe_runtime()

    async def _load(self, late_tries: int) -> ModelInfo:
        """Load the model. Raises SensorError, InferenceError."""
        if not self._files:  # the cameras are restarting
            self._files = await asyncio.to_thread(read_files, self._options)
        try:
            version = await self._client.prepare(
                self._files, self._check_compiled, late_tries=late_tries
            )
        except ModelRejected as error:
            raise SensorError(
                f"the model {self._options.model} cannot be used: {error.reason}"
            ) from None
        self._client.use(version)
        self._files = {}
        return version.info

    async def _check_compiled(
        self, cpu: InferenceClient, compiled: InferenceClient, info: ModelInfo
    ) -> str:
        """Describe why the file that an accelerator has loaded is refused; empty if it is the CPU's model."""
        if await agree_on_pictures(cpu, compiled, info, self._pixels):
            return ""
        return (
            "edge_tpu_model is refused, because its results differ from those of model by more than rounding; compile "
            "the file that model specifies"
        )


_IN_USE: Final[WeakValueDictionary[tuple[object, ...], LocalModel]] = WeakValueDictionary()
"""The models of all cameras, by thread, file digests and settings."""
