"""What the parts of a device say of a problem, before it is known whether it lasts."""

from __future__ import annotations

from typing import NamedTuple

from flockmq_agent.contract.payloads.problem import BAD

__all__ = ["Found"]


class Found(NamedTuple):
    """A problem that there is now. Its first fields are those of `Problem`."""

    kind: str
    what: str
    why: str = ""
    do: str = ""
    level: str = BAD
    device: str = ""
    about: str = ""
    for_s: float = 0.0
    """How long it has lasted already, if that is known."""
    after_s: float = 0.0
    """It only counts once it has lasted for so long."""
    times: int = 0
    """How often it has happened, if it is an event: then it only counts while that rises."""

    @property
    def key(self) -> tuple[str, str, str]:
        """What stays the same as long as it is the same problem, whichever device says so."""
        if self.kind == "link":  # both ends see it
            first, second = sorted((self.device, self.about))
            return self.kind, first, second
        if self.kind in {"certificate", "signed"}:  # many devices see the same one
            return self.kind, "", self.about
        return self.kind, self.device, self.about
