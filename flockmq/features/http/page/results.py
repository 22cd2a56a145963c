"""Summarises a model's newest result in a few values, which the page shows beside its device."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Inference
    from flockmq_agent.world.snapshot import Heard

CLASSES_SHOWN: Final = 3
OUTPUTS_SHOWN: Final = 4
VALUES_SHOWN: Final = 4
"""How many classes, outputs, and values of an output fit beside the map. The readings have the whole result."""
TEXT_CHARACTERS_MAX: Final = 40


def result_record(key: tuple[str, str], heard: Heard[Inference]) -> tuple[str, Any]:
    """Return the page's key, and the result as items. Each item is a name, followed by its numbers."""
    result = heard.message
    items: list[list[Any]]
    if result.label:
        items = [[result.label]]
    elif result.classes:
        best = sorted(result.classes.items(), key=lambda pair: -pair[1])
        items = [[name[:TEXT_CHARACTERS_MAX], score] for name, score in best[:CLASSES_SHOWN]]
    else:
        outputs = result.outputs or {"forecast": result.forecast}
        items = [
            [name[:TEXT_CHARACTERS_MAX], *_first(_flattened(values), VALUES_SHOWN)]
            for name, values in islice(outputs.items(), OUTPUTS_SHOWN)
        ]
        if len(outputs) > OUTPUTS_SHOWN:
            items.append(["…"])
    return " ".join(key), items


def _first(values: Iterator[Any], count: int) -> list[Any]:
    """Return the first values, followed by an ellipsis if there are more."""
    first = list(islice(values, count + 1))
    return first if len(first) <= count else [*first[:count], "…"]


def _flattened(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list | tuple):
        for member in value.values() if isinstance(value, dict) else value:
            yield from _flattened(member)
    elif isinstance(value, float):
        yield value
    else:
        yield str(value)[:TEXT_CHARACTERS_MAX]
