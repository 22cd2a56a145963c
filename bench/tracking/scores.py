"""Scores tracks against the truth, in an image or on a floor.

MOTA and switches are those of CLEAR MOT (Bernardin and Stiefelhagen 2008): one minus the misses, false objects and
switches of id, as a share of the true objects. IDF1 (Ristani et al. 2016) is the share of all rows that are right if
each true object may have only one id for the whole recording.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from flockmq.features.tracking.assignment import assign

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

__all__ = ["Scores", "by_time", "score_tracks"]

Place = TypeVar("Place")
Pair = tuple[str, str]
"""A true id and a reported id."""


class Scores(NamedTuple):
    """How well tracks match the truth; 1 is the best MOTA and the best IDF1."""

    mota: float
    idf1: float
    switches: int


def score_tracks(
    truth: Iterable[tuple[float, str, Place]],
    reported: Iterable[tuple[float, str, Place]],
    distance: Callable[[Place, Place], float],
    gate: float,
) -> Scores:
    """Return the scores of a tracker's rows of (time, id, place). Rows with equal times are compared.

    Args:
        truth: Where the objects were; at least one row.
        reported: Where the tracker said they were.
        distance: Returns how far apart two places are.
        gate: The greatest distance at which a reported object can be a true one.
    """
    true_at, reported_at = by_time(truth), by_time(reported)
    together: Counter[Pair] = Counter()
    last_ids: dict[str, str] = {}
    matches = switches = 0
    for time, objects in sorted(true_at.items()):
        near = {
            (true_id, track_id): apart
            for true_id, place in objects.items()
            for track_id, track_place in reported_at[time].items()
            if (apart := distance(place, track_place)) <= gate
        }
        together.update(near.keys())
        for true_id, track_id in _match_step(near, last_ids, gate):
            matches += 1
            switches += last_ids.get(true_id, track_id) != track_id
            last_ids[true_id] = track_id
    true_rows, reported_rows = (sum(map(len, each.values())) for each in (true_at, reported_at))
    errors = true_rows + reported_rows - 2 * matches + switches
    identities = _cheapest({pair: -steps for pair, steps in together.items()}, miss_cost=0)
    right_rows = sum(together[pair] for pair in identities)
    return Scores(1 - errors / true_rows, 2 * right_rows / (true_rows + reported_rows), switches)


def by_time(rows: Iterable[tuple[float, str, Place]]) -> defaultdict[float, dict[str, Place]]:
    """Return the places of rows by time and id."""
    places: defaultdict[float, dict[str, Place]] = defaultdict(dict)
    for time, name, place in rows:
        places[time][name] = place
    return places


def _match_step(near: Mapping[Pair, float], last_ids: Mapping[str, str], gate: float) -> list[Pair]:
    """Keep the earlier pairs that are still near, and match as many of the other objects as possible."""
    kept = {track_id: true_id for true_id, track_id in near if last_ids.get(true_id) == track_id}
    rest = {
        (true_id, track_id): apart
        for (true_id, track_id), apart in near.items()
        if track_id not in kept and true_id not in kept.values()
    }
    pairs = [(true_id, track_id) for track_id, true_id in kept.items()]
    return pairs + _cheapest(rest, miss_cost=gate * len(rest) + 1)


def _cheapest(costs: Mapping[Pair, float], miss_cost: float) -> list[Pair]:
    """Return the pairs with the least total cost in which no id occurs twice."""
    columns: dict[str, int] = {}
    options: defaultdict[str, list[tuple[float, int]]] = defaultdict(list)
    for (true_id, track_id), cost in costs.items():
        options[true_id].append((cost, columns.setdefault(track_id, len(columns))))
    true_ids, track_ids = list(options), list(columns)
    chosen = assign(list(options.values()), miss_cost)
    return [(true_ids[row], track_ids[column]) for row, column in chosen.items()]
