"""Confines a bug that one object triggers to the map. This module does no I/O.

The reducer also carries the status, the operations and the stop, so an exception in the map's code must not reach it.
But a map that silently lacks an object would make a robot faster. So until the object is replaced or gone, there is no
map: whatever lists the floors finds none, and whatever looks one up, as each decision does, gets an exception.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, Protocol, TypeVar, cast

from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator

    from flockmq_agent.world.floor.view import Floor

FAILURES_MAX: Final = 256
"""The values whose failures are remembered (an estimate). The oldest is dropped, so the map stays unusable."""
_Setter = TypeVar("_Setter", bound="Callable[..., None]")


class FloorError(RuntimeError):
    """The map is unusable because of a bug."""


class FailedFloors(Mapping[str, "Floor"]):
    """Takes the place of the floors while the map is unusable."""

    def __init__(self, error: Exception) -> None:
        self._error = error

    def __getitem__(self, frame: str) -> NoReturn:
        """Raise FloorError."""
        raise FloorError(f"the map is unusable: {self._error!r}") from self._error

    def __iter__(self) -> Iterator[str]:
        """Yield no frame."""
        return iter(())

    def __len__(self) -> int:
        """Return 0."""
        return 0


class Failure(NamedTuple):
    """An exception from storing or removing one value."""

    error: Exception
    was_removal: bool


class _Guarded(Protocol):
    failures: dict[Hashable, Failure]


def guarded(setter: _Setter) -> _Setter:
    """Let a method that stores or removes the value of a key record its exception, until a later call succeeds.

    A removal that has failed may have forgotten an object without keeping it as lost, so only a new value ends that.
    """

    @wraps(setter)
    def call(state: _Guarded, key: Hashable, value: object, *arguments: Any) -> None:
        try:
            setter(state, key, value, *arguments)
        except Exception as error:  # noqa: BLE001 - `FailedFloors` passes it on
            failure = Failure(error, was_removal=value is None)
            store_newest(state.failures, (setter, key), failure, FAILURES_MAX)
        else:
            before = state.failures.get((setter, key)) if state.failures else None
            if before and not (before.was_removal and value is None):
                del state.failures[setter, key]

    return cast("_Setter", call)
