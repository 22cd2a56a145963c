"""Publishes the results of a device's own model on `inference/{device}/{name}`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.messages import Inference
from flockmq_agent.inference.engine.tensors.outputs import named_outputs, published_outputs
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.features import Features
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.learning.learner import Learner
    from flockmq_agent.inference.local.input_adapter import Trigger
    from flockmq_agent.inference.loop import Decision
    from flockmq_agent.world.reducer import World

__all__ = ["ResultPublisher"]

logger = get_logger(__name__)


class ResultPublisher:
    """Turns the decisions of the model `name` into messages."""

    def __init__(self, here: LocalDevice, name: str, features: Features, world: World) -> None:
        self._here = here
        self._name = name
        self._features = features
        self._world = world
        self.topic = topic_names.inference_topic(site=here.site, device=here.device, name=name)
        self.forecast: tuple[float, ...] = ()
        """The numbers of the newest result."""
        self._left_out: list[str] = []
        """Names of outputs that are too large to be published."""

    def publish(
        self, decision: Decision[Trigger], version: str | None, learner: Learner | None
    ) -> None:
        """Label and publish a result, unless its version is unknown or the device that computed it has done so."""
        self.forecast = published_outputs(decision.output)
        label = learner.recognise(decision) if learner is not None else ""
        provenance = decision.provenance
        if version is None or (provenance is not None and provenance.published):
            return
        may_publish = learner is None or learner.may_publish(label)
        outputs, left_out = named_outputs(decision.outputs, decision.model.outputs)
        if left_out != self._left_out:
            self._left_out = left_out
            logger.warning(
                "%s: too large to be published: %s; export the model with smaller outputs",
                self._name,
                ", ".join(left_out) or "nothing any more",
            )
        message = Inference(
            name=self._name,
            version=version if provenance is None else provenance.version,
            tick_s=decision.reading.tick_s,
            horizon_s=self._features.horizon_s,
            forecast=self.forecast,
            latency_ms=decision.latency_ns / 1e6,
            state_age_ms=decision.state_age_ns / 1e6,
            at_ms=self._here.now_ms(),
            by=provenance.device
            if provenance is not None and provenance.device != self._here.device
            else "",
            kind=provenance.kind if provenance is not None else "full",
            outputs=outputs,
            label=label if may_publish else "",
        )
        if label and not may_publish:
            self._world.own_labels[self._name] = message.at_ms, label
        self._here.publish(self.topic, message)
