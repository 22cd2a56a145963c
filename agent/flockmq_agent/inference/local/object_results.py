"""Keeps the newest result of each object in sight, for a model that takes `objects`.

Such a model runs on the picture of one detected object at a time, and devices hold only a model's newest result. So
each result also repeats those of the other objects, and a rule sees all of them.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import orjson

from flockmq_agent.contract.messages import OTHER_OBJECTS_MAX, ObjectResult

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from flockmq_agent.contract.messages import Inference

OUTPUTS_BYTES_MAX: Final = 512
"""Maximum size of the outputs that are repeated for an object, as JSON. Sixteen scores fit."""


class ObjectResults:
    """The results of one version of a model, by object."""

    def __init__(self) -> None:
        self._version = ""
        self._results: dict[str, ObjectResult] = {}
        """The newest result of each object, keyed by the object's id, oldest first."""

    def add(self, message: Inference, outputs: bytes) -> None:
        """Keep a result about an object, given its outputs as JSON."""
        assert message.object is not None
        if message.version != self._version:
            self._version, self._results = message.version, {}
        self._results.pop(message.object.id, None)
        self._results[message.object.id] = ObjectResult(
            message.object,
            message.forecast,
            orjson.loads(outputs) if len(outputs) <= OUTPUTS_BYTES_MAX else {},
            message.label,
            message.best,
            message.classes,
        )

    def beside(
        self, object_id: str, in_sight: AbstractSet[str], version: str
    ) -> tuple[ObjectResult, ...]:
        """Forget the objects that are out of sight, and return the results of all remaining ones but `object_id`.

        If there are too many, the highest score of each class goes first, so that a rare class is not crowded out.
        """
        remaining_ids = in_sight - {object_id} if version == self._version else frozenset()
        self._results = {
            key: result for key, result in self._results.items() if key in remaining_ids
        }
        seen: Counter[tuple[str, str]] = Counter()
        ranked = []
        for result in sorted(self._results.values(), key=_score)[::-1]:
            seen[result.best, result.label] += 1
            ranked.append((seen[result.best, result.label], result))
        ranked.sort(key=lambda pair: pair[0])
        return tuple(result for _, result in ranked[:OTHER_OBJECTS_MAX])


def _score(result: ObjectResult) -> float:
    return result.classes.get(result.best, 0.0)
