"""Summarises a model's newest result in a few values, which the page shows beside its device."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Inference
    from flockmq_agent.world.snapshot import Heard

__all__ = ["result_record"]

CLASSES_SHOWN: Final = 3
VALUES_SHOWN: Final = 4
"""The numbers of classes and values that fit beside the map. The page's readings and topics have the whole result."""
TEXT_CHARACTERS_MAX: Final = 40


def result_record(key: tuple[str, str], heard: Heard[Inference]) -> tuple[str, Any]:
    """Return the page's key, and the result as items. Each item is a list of texts and numbers."""
    result = heard.message
    items: list[list[Any]]
    if result.label:
        items = [[result.label]]
    elif result.classes:
        best = sorted(result.classes.items(), key=lambda pair: -pair[1])
        items = [[name[:TEXT_CHARACTERS_MAX], score] for name, score in best[:CLASSES_SHOWN]]
    else:
        values = _flattened(result.outputs or result.forecast)
        items = [[value] for value in islice(values, VALUES_SHOWN + 1)]
        if len(items) > VALUES_SHOWN:
            items[-1] = ["…"]
    return " ".join(key), items


def _flattened(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list | tuple):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _flattened(each)
    elif isinstance(value, float):
        yield value
    else:
        yield str(value)[:TEXT_CHARACTERS_MAX]
