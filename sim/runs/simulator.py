"""The interface through which shrinking, sweeps and the command line run each kind of simulation."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from sim.checkers.checker import Violation

__all__ = ["Outcome", "R", "Simulator"]


class Outcome(Protocol):
    """The result of a run."""

    options: Any
    """A dataclass with a `seed`."""
    violations: list[Violation]
    counts: dict[str, int]


R = TypeVar("R", bound=Outcome)


@dataclass(frozen=True, slots=True)
class Simulator(Generic[R]):
    """A kind of simulation."""

    simulate: Callable[[Any], R]
    smaller: Callable[[R], Iterator[Any]]
    """Yields the options of runs that each leave out a part of a failed one."""
    shrink_runs_max: int
    must_happen: Sequence[str]
    """The counts that a sweep must see, or it has tested too little."""
    as_text: Callable[[R, dict[str, Any]], str]
    as_json: Callable[[R, dict[str, Any]], dict[str, Any]]
    summary: Callable[[Mapping[str, int]], Iterable[str]] = lambda _: ()
    """Yields the lines that a sweep prints about its counts."""
