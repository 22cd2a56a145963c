"""What a device and the publisher of its results need of the learner in `features/learning/`."""

from typing import Any, NamedTuple, Protocol

from flockmq_agent.inference.loop import Decision


class TeachingResult(NamedTuple):
    """The result of teaching or forgetting a label: the label and the number of examples."""

    label: str
    examples: int
    moved_from: str = ""
    """The label that these readings had until now; empty if they had none."""


class LearnsLabels(Protocol):
    """Learns labels for a model's inputs, and recognises them in its results."""

    def recognise(self, decision: Decision[Any]) -> str:
        """Return the label of a result; empty if it has none."""

    def may_publish(self, label: str) -> bool:
        """Return whether other devices may see a label."""

    async def teach(self, label: str, seconds: float, by: str) -> TeachingResult:
        """Label the inputs of the last seconds."""
