"""Fills the further inputs of a model's last stage from `inputs` in `[share]`, each time a request arrives."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.results import InputIncomplete, InputRefused
from flockmq_agent.engine.tensors.named_arrays import arrays_of
from flockmq_agent.inference.local.field_inputs import WindowFields, make
from flockmq_agent.world.outcomes import Outcome
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.optional_names.offloading import ShareConfig
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.values.paths import ValuePath
    from flockmq_broker.api.topics import Delivered

LASTING_S: Final = 5.0
"""Time for which a value must be unusable before that is a problem. An estimate."""


class StageInputs:
    """The values that this device adds to a stage. Raises ConfigError."""

    def __init__(self, share: ShareConfig, world: World) -> None:
        try:
            self._fields = fields = make(
                world.device, {"inputs": share.inputs}, needs_trigger=False
            )
        except ConfigError as error:
            raise ConfigError(str(error).replace("[model]", "[share]")) from None
        if fields.picture or fields.has_step:
            raise ConfigError(
                "[share]: a stage runs only on request, so its inputs cannot use images, `samples` or `step`"
            )
        fields.limit_pauses(share.state_age_max_ms)
        fields.look(world, time.monotonic_ns())  # declares what is needed of the floor
        self.paths: Sequence[ValuePath] = fields.paths
        self._world = world
        self._left_out = fields.watch_left_out("[share]")
        self._age_max_ms = share.state_age_max_ms
        self._matchers = [
            topic_names.topic_matcher(path.topic_filter(world.site)) for path in fields.paths
        ]
        self.kinds = {"tracks" if path.kind == "floor" else path.kind for path in fields.paths}
        """The classes of the topics that carry the values."""
        self._problem = ""

    def reads(self, topic: str) -> bool:
        """See `Part.reads`."""
        return any(matches(topic) for matches in self._matchers)

    def hear(self, message: Delivered, outcome: Outcome) -> None:
        """Feed a message to the windows."""
        if not (isinstance(self._fields, WindowFields) and self.reads(message.topic)):
            return
        if outcome is Outcome.FAILED:
            self._fields.note_lost(message.topic, leaves_pause=True)
        elif outcome is Outcome.APPLIED:
            world = self._world.snapshot()
            self._fields.hear([message], world)
            self._fields.feed_unused_windows([message], world, time.monotonic_ns())

    def describe_mismatch(self, tensors: Sequence[TensorInfo]) -> str:
        """Return why the settings cannot fill these inputs; empty if they can."""
        try:
            self._fields.copy_for(tensors).fit(tensors)
        except InputRefused as refused:
            return f"[share]: {refused.reason}"
        return ""

    def state_age_ns(self) -> int:
        """Return the age of the oldest of those values."""
        return self._fields.state_age_ns()

    def values(self, tensors: Sequence[TensorInfo]) -> dict[str, Any]:
        """Return the present values of some inputs, by name. Raises InputRefused."""
        fields, self._problem = self._fields, ""
        try:
            fields.fit(tensors)
            fields.look(self._world, time.monotonic_ns())
            arrays = arrays_of(fields.inputs(), tensors)
        except InputRefused as refused:
            self._problem = "" if isinstance(refused, InputIncomplete) else refused.reason
            raise
        if fields.state_age_ns() > self._age_max_ms * 1_000_000:
            self._problem = (
                f"{fields.oldest} is older than state_age_max_ms in [share], {self._age_max_ms} ms"
            )
            raise InputRefused(self._problem)
        return {tensor.name: array for tensor, array in zip(tensors, arrays, strict=True)}

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the last request has found no usable values."""
        for left_out in self._left_out:
            yield from left_out.problems(self._world.snapshot(), time.monotonic_ns())
        if self._problem:
            yield ProblemFinding(
                "model", "the last stage of a model gives no results", self._problem,
                "correct inputs in [share], or the readings that they refer to", about="stage", after_s=LASTING_S,
            )  # fmt: skip


def describe_mismatch(inputs: StageInputs | None, stage: ModelInfo) -> str:
    """Return why a device cannot fill the further inputs of a stage; empty if it can."""
    if not stage.joined:
        return ""
    if inputs is None:
        return f"the stage takes {', '.join(stage.joined)} from this device; add inputs.{stage.joined[0]} to [share]"
    return inputs.describe_mismatch(stage.inputs[1:])
