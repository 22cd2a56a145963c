"""Judges the configured inputs that a model's version does not take. This module does no I/O.

A version takes those keys of `[model.inputs]` that it has, so that one file serves several versions. A wrong file or a
bad export can thereby leave a robot without the input that makes it stop.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.engine.tensors.named_arrays import match_keys
from flockmq_agent.inference.local.floor_inputs import FloorSource, FloorValue
from flockmq_agent.inference.local.input_sources import LatestValue
from flockmq_agent.inference.local.picture_input import PictureSource
from flockmq_agent.inference.local.windows import Window

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.inference.local.input_sources import InputSource
    from flockmq_agent.world.values.floor_values import FloorField
    from flockmq_agent.world.values.paths import ValuePath


class _Origin(NamedTuple):
    """Where values come from, whatever their number and form: the map, a picture, or one topic."""

    name: str
    kinds: frozenset[str] = frozenset()
    """For the map: the kinds of object that are read; empty for all."""
    is_flag: bool = False
    """For the map: whether only `watched` is read, which shows no object."""

    def is_replaced_by(self, other: _Origin) -> bool:
        if other.is_flag and not self.is_flag:
            return False
        is_any_kind = not (self.kinds and other.kinds)
        return self.name == other.name and (is_any_kind or bool(self.kinds & other.kinds))


_MAP: Final = "map"


class InputOrigins:
    """The origins of the values of each key in `[model.inputs]`."""

    def __init__(self, inputs: Mapping[str, Sequence[InputSource]]) -> None:
        self._origins = {
            key: {origin for part in parts for origin in _origins_of(part)} or {_Origin("constant")}
            for key, parts in inputs.items()
        }

    def describe_dropped(
        self, before: Sequence[TensorInfo], after: Sequence[TensorInfo], *, drives_command: bool
    ) -> str:
        """Describe an input that a version may drop only with the operator's consent; empty if it drops none.

        An input is not dropped if new ones have the same origins, as when a row grows under another name.
        """
        old, new = self._keys_of(before), self._keys_of(after)
        added = [key for key in new if key not in old]
        for key in old:
            lost = set() if key in new else self._lacking(key, added)
            if _MAP in lost:
                return f"it no longer takes inputs.{key}, which comes from the map"
            if lost and drives_command:
                return f"it drives a command, and no longer takes inputs.{key}"
        return ""

    def unread_from_map(self, unused: Collection[str]) -> list[str]:
        """Return the unused keys that read something from the map which no other key gives to the model."""
        used = [key for key in self._origins if key not in unused]
        return [key for key in unused if _MAP in self._lacking(key, used)]

    def _keys_of(self, tensors: Sequence[TensorInfo]) -> list[str]:
        return list(match_keys(self._origins, [tensor.name for tensor in tensors]))

    def _lacking(self, key: str, others: Sequence[str]) -> set[str]:
        """Return the names of a key's origins that none of the other keys has."""
        present = [origin for other in others for origin in self._origins[other]]
        return {
            origin.name
            for origin in self._origins[key]
            if not any(map(origin.is_replaced_by, present))
        }


def _origins_of(part: InputSource) -> Iterator[_Origin]:
    if isinstance(part, FloorValue):
        yield _origin_of_field(part.field)
    elif isinstance(part, FloorSource):
        yield _Origin(_MAP, part.kinds)
    elif isinstance(part, PictureSource):
        yield _Origin("picture")
    elif isinstance(part, Window):
        yield from map(_origin_of_path, part.paths)
    elif isinstance(part, LatestValue):
        yield _origin_of_path(part.path)


def _origin_of_path(path: ValuePath) -> _Origin:
    """Return a path's topic. The field does not count, since a longer array comes in a second field."""
    if (field := path.floor_field) is not None:
        return _origin_of_field(field)
    return _Origin(f"{path.kind}/{path.device}/{path.name}")


def _origin_of_field(field: FloorField) -> _Origin:
    return _Origin(_MAP, frozenset(filter(None, [field.kind])), field.measure == "watched")
