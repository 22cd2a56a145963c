"""A raw finding of a problem, before `ProblemList` has checked that it persists."""

from __future__ import annotations

from typing import NamedTuple

from flockmq_agent.contract.payloads.problem import BAD


class ProblemFinding(NamedTuple):
    """A problem that is present now. The first fields are those of `Problem`."""

    kind: str
    what: str
    why: str = ""
    do: str = ""
    level: str = BAD
    device: str = ""
    about: str = ""
    for_s: float = 0.0
    """How long the problem has already lasted, if that is known."""
    after_s: float = 0.0
    """Debounce time: the problem is listed only once it has lasted this long."""
    times: int = 0
    """For events, the number of occurrences. An event is listed only while this number keeps rising."""
    is_cut_off: bool = False
    """For a lost device: whether another one fell silent at the same moment, as in a split network."""
    explains_s: tuple[float, float] | None = None
    """For a lost agent: the span of monotonic time in which a new lack of readings counts as its consequence."""
    is_only_a_cause: bool = False
    """Whether it is listed only in place of the consequences that it explains."""

    @property
    def key(self) -> tuple[str, str, str]:
        """The deduplication key, which is the same whichever device reports the problem."""
        if self.kind == "link":  # both ends report a link
            first, second = sorted((self.device, self.about))
            return self.kind, first, second
        # Many devices report the same object.
        if self.kind in {"certificate", "hall", "signed", "values", "zones"}:
            return self.kind, "", self.about
        return self.kind, self.device, self.about
