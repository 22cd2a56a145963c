"""The timeline of faults in a run.

After a third of the run, one device is killed, and restarted OUTAGE_S later. Half way, an operator publishes the second
model version. After two thirds, the network is cut in two for OUTAGE_S. In a short run, outages last a sixth of it, so
that they do not overlap. A calm run has no steps.
"""

from __future__ import annotations

from enum import Enum, StrEnum
from typing import Final, NamedTuple

OUTAGE_S: Final = 3.0
"""Duration of an outage. It exceeds the timeout after which a neighbour is considered lost, so the others notice it."""


class ScenarioAction(Enum):
    """An action of the scenario."""

    KILL = "kill"
    START_AGAIN = "start again"
    NEW_MODEL = "new model"
    CUT = "cut"
    HEAL = "heal"


class FaultInjection(StrEnum):
    """The fault injections that operators can request on a device's web page."""

    KILL = "kill"
    CUT = "cut the network"


class ScenarioStep(NamedTuple):
    """An action, and the time at which it is due."""

    at_s: float
    act: ScenarioAction


def timeline(seconds: float, *, calm: bool) -> tuple[ScenarioStep, ...]:
    """Return the steps of a run of this length, in order."""
    if calm:
        return ()
    outage_s = min(OUTAGE_S, seconds / 6)
    killed_s, cut_s = seconds / 3, seconds * 2 / 3
    steps = (
        ScenarioStep(killed_s, ScenarioAction.KILL),
        ScenarioStep(killed_s + outage_s, ScenarioAction.START_AGAIN),
        ScenarioStep(seconds / 2, ScenarioAction.NEW_MODEL),
        ScenarioStep(cut_s, ScenarioAction.CUT),
        ScenarioStep(cut_s + outage_s, ScenarioAction.HEAL),
    )
    return tuple(sorted(steps, key=lambda step: step.at_s))
