"""The problem of a device whose release is too old for this fleet."""

from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.node import OLDEST_SUPPORTED


def outdated(device: str, release: str) -> ProblemFinding:
    """Return the problem of a device that runs `release`."""
    return ProblemFinding(
        "release", f"runs flockmq {release}, which is too old",
        f"this release works only with {OLDEST_SUPPORTED} and later ones",
        f"upgrade {device}; see docs/upgrading.md#older-releases", device=device,
    )  # fmt: skip
