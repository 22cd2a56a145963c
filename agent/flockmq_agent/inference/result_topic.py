"""Publishes a model's results on `inference/{device}/{name}`, and reports outputs that are too large for it.

Both a device's own model and the last stage of another device's model publish through this module.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from flockmq_agent.contract.messages import Inference, PayloadInvalid, encode
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.tensors.outputs import (
    TOO_LARGE,
    TOO_LARGE_REMEDY,
    result_fields,
)
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.contract.messages import ObjectResult
    from flockmq_agent.core.interfaces.backend import Array, FloatArray, TensorInfo
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.consumers import Consumers

logger = get_logger(__name__)

DURATION_MAX_MS: Final = 3_600_000.0
"""The longest time that a result can state, by the topic contract. Inputs may be older."""


class ResultTopic:
    """Publishes this device's results of the model `name`."""

    def __init__(self, local_device: LocalDevice, name: str, consumers: Consumers) -> None:
        self._local_device = local_device
        self.name = name
        self.consumers = consumers
        self.topic = topic_names.inference_topic(
            site=local_device.site, device=local_device.device, name=name
        )
        self.has_features = False
        """Whether the outputs are features for `[learn]`. Leaving those out of a result is not a problem."""
        self._too_large: list[str] = []
        """The names of the outputs that were most recently omitted from a result because of their size."""
        self._incomplete = 0
        """The number of the present version's results that have lacked an output."""
        self._version = ""
        self.newest_outputs = b""
        """The outputs of the newest result, as JSON."""

    def publish(
        self,
        flat: FloatArray,
        outputs: Mapping[str, Array],
        tensors: Sequence[TensorInfo],
        *,
        latency_ms: float,
        state_age_ms: float,
        further_classes: Mapping[str, float] | None = None,
        others: tuple[ObjectResult, ...] | None = None,
        rows: Mapping[str, tuple[str | None, ...]] | None = None,
        **more: Any,
    ) -> Inference:
        """Publish a model's outputs as a result, with the extra fields `more`. Return the message without `outputs`."""
        reserved = sum(len(msgspec.json.encode(part)) for part in (others, rows) if part)
        fields = result_fields(
            flat, outputs, tensors, self.consumers.classes, further_classes, reserved
        )
        message = Inference(
            name=self.name,
            forecast=fields.forecast,
            latency_ms=min(latency_ms, DURATION_MAX_MS),
            state_age_ms=min(state_age_ms, DURATION_MAX_MS),
            at_ms=self._local_device.now_ms(),
            best=_best_of(fields.classes),
            classes=fields.classes,
            others=others,
            rows=dict(rows or {}),
            **more,
        )
        if message.version != self._version:
            self._version, self._incomplete = message.version, 0
        if fields.too_large:
            if not self._incomplete:
                logger.warning(
                    "%s: these outputs are too large to be published: %s",
                    self.name,
                    ", ".join(fields.too_large),
                )
            self._too_large, self._incomplete = fields.too_large, self._incomplete + 1
        self._send(message, fields.outputs)
        return message

    def publish_empty(self, version: str, classes: Iterable[str]) -> None:
        """Publish a result that says that no object is in sight, with the score 0 for some classes."""
        message = Inference(
            name=self.name,
            version=version,
            tick_s=time.monotonic(),
            horizon_s=0.0,
            forecast=(),
            latency_ms=0.0,
            state_age_ms=0.0,
            at_ms=self._local_device.now_ms(),
            classes=dict.fromkeys(classes, 0.0),
            others=(),
        )
        self._send(message, {})

    def _send(self, message: Inference, outputs: Mapping[str, Any]) -> None:
        self.newest_outputs = orjson.dumps(outputs)
        try:
            head, mark, tail = encode(message).rpartition(b',"latency_ms":')
            if message.forecast and message.classes and not message.best:
                head += b',"best":""'  # a classifier's results all have the field
            if outputs:  # they are valid JSON already, which `encode` would decode again
                head += b',"outputs":' + self.newest_outputs
            self._local_device.node.publish_nowait(self.topic, head + mark + tail)
        except (PublishForbidden, Refused, PayloadInvalid) as error:
            logger.warning(
                "%s: %s was not published: %s", self._local_device.device, self.topic, error
            )

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the results of the running version lack an output."""
        if self._incomplete and not self.has_features:
            yield ProblemFinding(
                "model", f"model {self.name}: the output {', '.join(self._too_large)} is too large to be published",
                TOO_LARGE, TOO_LARGE_REMEDY, NOTE, about=f"{self.name}/outputs", times=self._incomplete,
            )  # fmt: skip


def _best_of(classes: Mapping[str, float]) -> str:
    """Return the class with the best score. If the model has only one class, its score must be at least 0.5."""
    name, score = next(iter(classes.items()), ("", 0.0))
    return "" if len(classes) == 1 and score < 0.5 else name
