"""A camera's way from a frame to labelled boxes, wherever its model comes from (`model_source.py`).

If other devices run the model and none answers in time, the camera's own file is the fallback. Without a file the frame
counts as failed, so that a street never wrongly looks empty.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Final

from flockmq.features.cameras.detection.file_source import FileSource
from flockmq.features.cameras.detection.model import (
    MODELS_MAX,
    DetectionModel,
    ModelDescription,
    ModelSettings,
)
from flockmq.features.cameras.detection.model_files import read_stated_classes
from flockmq.features.cameras.detection.remote_source import RemoteSource
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.core.interfaces.backend import InvokeFailed
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.results import NoModel
from flockmq_broker.api.runtime import cancel_and_wait, log_failure

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq.features.cameras.detection.model_source import M, ModelSource
    from flockmq.features.cameras.frames import FrameSize
    from flockmq.features.cameras.options import Options
    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.engine.results import InferenceResult

POLL_S: Final = 0.1
"""Interval for checking whether there is a first model: less than the time between two frames."""


class Detector:
    """Runs the detection model that a camera's options name.

    Args:
        options: The keys of `[sensor]`.

    Raises:
        SensorError: A file cannot be used, or the labels lack `kinds`.
    """

    def __init__(self, options: Options) -> None:
        self.settings = settings = ModelSettings.of(options)
        expected = ModelDescription(stated=read_stated_classes(options))
        self.model = DetectionModel(expected, settings)
        """The model that is in use or was used last. Before the start, it is what the options let expect."""
        if self.model.missing_kind and (options.labels or options.model):
            problem = f"kinds in [sensor]: {self.model.missing_kind}"
            if not any(kind in self.model.names.values() for kind in options.kinds):
                raise SensorError(problem)
            settings.warn_once(problem)  # the known ones are counted
        self.file = FileSource(options, self.model.pixels) if options.model else None
        # Reserve half of the deadline for the file, in case no other device answers.
        deadline_ms = options.deadline_ms / (2 if self.file else 1)
        self.remote = RemoteSource(options.detector, deadline_ms) if options.detector else None
        self._sources: list[ModelSource] = [each for each in (self.remote, self.file) if each]
        """The sources, in the order in which they are tried."""
        self.source = self._sources[0]
        """The source that is in use, or was used last."""
        self.frame_size: FrameSize | None = None
        """The frames that `model` wants; None while all models have wanted those of the start."""
        self._start_size: FrameSize | None = None
        self.problem = ""
        """Why there is no model that the camera can use; empty if there is one."""
        self._model_of = lru_cache(MODELS_MAX)(partial(DetectionModel, settings=settings))
        self._used: dict[ModelSource, DetectionModel] = {}
        """The model with which each source has started, or has answered last."""
        self._loading: asyncio.Task[None] | None = None

    def use_published(self, source: ModelSource) -> None:
        """Take the model from this source instead of other devices. Call this before `start`."""
        self.source, self._sources, self.remote = source, [source], None
        self.model = DetectionModel(ModelDescription(), ModelSettings(self.settings.format))

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield what is wrong although there is a model."""
        if self.file is not None:
            yield from self.file.runner.problems()
        for source, model in self._used.items():
            yield from _label_problems(source.name, model)
            if model.overruled_keys and self.file is None:  # otherwise the keys describe that file
                keys = " and ".join(model.overruled_keys)
                yield ProblemFinding(
                    "model", f"the detector {source.name} does not use the camera's {keys}",
                    f"{model.description.title} was published with other values, and keeps them",
                    f"to apply {keys} in [sensor], publish the model under a new number; if the version is right, "
                    "remove that from [sensor]", NOTE, about=f"{source.name}/keys",
                )  # fmt: skip

    async def start(self) -> tuple[int, int]:
        """Wait until there is a model. Return the height and the width of its input.

        Raises:
            SensorError: The model can never be used.
        """
        self.frame_size = self._start_size = None
        self._used.clear()
        if self.file is not None:
            self._loading = asyncio.create_task(self._load(self.file), name="the camera's model")
        while not self._select_first():
            if self._loading is None or self._loading.done():
                await asyncio.sleep(POLL_S)
            else:
                await asyncio.wait({self._loading}, timeout=POLL_S)
        if self._loading is not None:
            self._loading.add_done_callback(log_failure)  # nobody awaits it any more
        self._used[self.source] = self.model
        size = self._start_size = self.model.frame_size
        assert size is not None, "the model is loaded"
        return size.height, size.width

    async def check(self) -> None:
        """Load the file once, for `flockmq doctor`, if there is one and it can run on this machine now.

        Raises:
            SensorError: The model can never be used.
        """
        if self.file is not None and (info := await self.file.runner.check()) is not None:
            self.file.adopt(info, self._usable)

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """See `InferenceClient.infer_filled`. Calls `fill` again if the fallback has to answer."""
        first, *fallbacks = self._sources
        try:
            return await self._infer(first, fill)
        except (InvokeFailed, NoModel):
            if not fallbacks or fallbacks[0] not in self._used:
                raise
        return await self._infer(fallbacks[0], fill)

    async def stop(self) -> None:
        """Stop the file's worker, unless other cameras use it. Other workers belong to the device."""
        loading, self._loading = self._loading, None
        if loading is not None and self.file is not None:
            await asyncio.sleep(0)  # `runner.stop` must follow a call of `runner.start`
            await cancel_and_wait(loading)
            await self.file.runner.stop()

    async def _load(self, file: FileSource) -> None:
        """Retry until there is a runtime, and enough memory and time for the file. Raises SensorError."""
        file.adopt(await file.runner.start(), self._usable)
        self._used[file] = self._usable(file.current())

    def _select_first(self) -> bool:
        """Select the model of the first source that has one. Return whether there is any. Raises SensorError."""
        reasons = []
        if self._loading is not None and self._loading.done():
            self._loading.result()
        for source in self._sources:
            try:
                self._select(source, source.current())
                break
            except NoModel as error:
                reasons.append(error.reason)
        else:
            self.problem = reasons[0]
            return False
        # Other devices can answer while this device lacks a runtime or memory.
        return self.file is None or self.file in self._used or bool(self.file.runner.problem)

    async def _infer(
        self, source: ModelSource, fill: Callable[[InputArray], M]
    ) -> tuple[M, InferenceResult]:
        try:
            answer = await source.infer(partial(self._select, source), fill)
        except NoModel as error:
            self.problem = error.reason
            raise
        self._used[source] = self.model
        return answer

    def _select(self, source: ModelSource, description: ModelDescription) -> DetectionModel:
        """See `Select`."""
        self.model = self._usable(description)
        self.source, self.problem = source, ""
        if self.frame_size or self._start_size not in {None, self.model.frame_size}:
            self.frame_size = self.model.frame_size
        return self.model

    def _usable(self, description: ModelDescription) -> DetectionModel:
        """Return how the camera uses a model. Raises NoModel."""
        try:
            model = self._model_of(description)
        except ValueError as error:
            raise NoModel(f"{description.title} {error}") from None
        if model.missing_kind and not model.kinds:
            raise NoModel(
                f"{description.title} does not match kinds in [sensor]: {model.missing_kind}"
            )
        return model


def _label_problems(name: str, model: DetectionModel) -> Iterator[ProblemFinding]:
    """Yield what is wrong with the class names of a model that runs."""
    title, packed = model.description.title, model.description.packed
    if contradiction := model.contradiction:
        why, do, is_certain = contradiction
        yield ProblemFinding(
            "model", f"the labels {'' if is_certain else 'may '}contradict the detector {name}", f"{title} {why}",
            f"{do}; then publish that as a new version" if model.has_packed_names else do,
            BAD if is_certain else NOTE, about=f"{name}/classes",
        )  # fmt: skip
    if model.missing_kind:
        yield ProblemFinding(
            "model", f"the detector {name} is missing a class from kinds in [sensor]", model.missing_kind,
            "correct kinds, or the detector's labels", about=f"{name}/kinds",
        )  # fmt: skip
    if model.renumbered:
        yield ProblemFinding(
            "model", f"labels in [sensor] is not used for the detector {name}",
            f'it gives "{model.renumbered}" a different number than the package, which takes precedence',
            "remove labels; if the package is wrong, pack it with the right --labels, and publish it", NOTE,
            about=f"{name}/labels",
        )  # fmt: skip
    if packed is not None and not model.names:
        yield ProblemFinding(
            "model", f"the detector {name} has no class names",
            "its objects are called class-0 and so on, so nothing that reads a class such as person sees them",
            "set labels in [sensor], or pack it with --format and --labels", NOTE, about=f"{name}/labels",
        )  # fmt: skip
