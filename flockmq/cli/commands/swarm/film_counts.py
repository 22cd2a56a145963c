"""Judges what versions of a detector find in films. `films.py` does the counting."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq.cli.output.text import count_of

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Iterator, Sequence


class FilmCounts(NamedTuple):
    """What some versions find in one film."""

    film: str
    frames: int
    """The number of frames that were examined."""
    kinds: list[str]
    """The camera's `kinds`; without that key, those that any version finds."""
    found: list[Counter[str]]
    """For each version: by kind, the number of frames in which it finds that kind."""
    may_be_renamed: bool = False
    """Whether the camera has no `kinds`, and the first version finds a name that the last one does not know."""


def describe_counts(counts: Sequence[FilmCounts], titles: Sequence[str]) -> Iterator[str]:
    """Yield a line for each film and kind. `titles` names the versions."""
    for film in counts:
        frames = count_of(film.frames, "frame")
        for kind in film.kinds:
            numbers = (
                f"{found[kind]} by {title}" for found, title in zip(film.found, titles, strict=True)
            )
            yield f"{film.film}: of {frames}, {kind} is found in {', and in '.join(numbers)}"
        if not film.kinds:
            yield f"{film.film}: nothing is found in {frames}"


def first_lost_kind(counts: Sequence[FilmCounts]) -> tuple[str, FilmCounts] | None:
    """Return a kind that the first version never finds, and a film in most frames of which the second finds it."""
    for film in sorted(counts, key=lambda film: film.may_be_renamed):
        for kind in film.kinds:
            is_usual = 2 * film.found[1][kind] > film.frames
            if is_usual and not any(other.found[0][kind] for other in counts):
                return kind, film
    return None


def best_versions(counts: Sequence[FilmCounts], candidates: int) -> list[int]:
    """Return the positions of those among the first versions that find the kinds in the most frames, if in any.

    A wrong format may find objects everywhere. So if a further version follows the candidates, and finds anything, only
    the kinds that it finds in a film count there. All others decide a tie, against the candidate.
    """
    pairs = [(film.found, kind) for film in counts for kind in film.kinds]
    known = [
        (found, kind) for found, kind in pairs if any(each[kind] for each in found[candidates:])
    ]

    def merit(at: int) -> tuple[int, int]:
        hits = sum(found[at][kind] for found, kind in known or pairs)
        return hits, -sum(found[at][kind] for found, kind in pairs)

    best = max(map(merit, range(candidates)), default=(0, 0))
    return [at for at in range(candidates) if best[0] and merit(at) == best]
