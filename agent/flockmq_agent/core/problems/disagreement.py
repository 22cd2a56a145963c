"""The problem that a device reports when its state has differed from that of others for too long."""

from collections.abc import Collection
from typing import Final

from flockmq_agent.contract.payloads.problem import DISAGREEMENT
from flockmq_agent.core.problems.finding import ProblemFinding

NAMED_MAX: Final = 4
"""Maximum number of topics or devices that a problem names. More would not fit into its text."""


def disagreement(
    subject: str, devices: Collection[str], topics: Collection[str], *, after_s: float = 0.0
) -> ProblemFinding:
    """Return the problem that `subject`, such as "readings", differs from other devices on these topics."""
    return ProblemFinding(
        DISAGREEMENT,
        f"it disagrees with {some_of(devices)} about {subject}",
        f"they differ on {some_of(topics)}"
        if topics
        else "the devices have not reported which topics differ",
        "check the links, releases and full tables of these devices, and publish the right value again",
        about=subject,
        after_s=after_s,
    )


def some_of(names: Collection[str]) -> str:
    """List the first names, and count the others."""
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(sorted(names)[:NAMED_MAX]) + more
