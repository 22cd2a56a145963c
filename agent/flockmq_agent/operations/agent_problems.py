"""Describes what is wrong with a device's agents. It does no I/O and reads no clock."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.problem import AGENT, NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.operations.agent_ends import CALM_S

if TYPE_CHECKING:
    from flockmq_agent.operations.agent_ends import AgentEnds

_CHECK_OUTPUT: Final = "check its output (on a board: `journalctl -u flockmq-agent`)"
_ALWAYS: Final = (-math.inf, math.inf)

NOT_RUNNING: Final = ProblemFinding(
    AGENT, "the agent is not running", "it has not reported to its device, so it may be crashing as it starts",
    _CHECK_OUTPUT, explains_s=_ALWAYS, is_only_a_cause=True,
)  # fmt: skip
"""The problem of a rover whose device has never heard from an agent."""


class CrashReport(NamedTuple):
    """The latest crash that a supervisor has reported. Only a supervisor knows of one before the first heartbeat."""

    agent_id: str
    reason: str
    at_s: float
    in_a_row: int

    @property
    def why(self) -> str:
        """The reason, as a problem gives it."""
        return self.reason + (f" ({self.in_a_row} times in a row)" if self.in_a_row > 1 else "")

    def is_recent(self, now_s: float) -> bool:
        """Return whether the crash still counts."""
        return now_s - self.at_s <= CALM_S

    def explain(self, finding: ProblemFinding) -> ProblemFinding:
        """Return an agent's problem with this crash as its reason. Another start would not help."""
        return finding._replace(why=self.why, do=_CHECK_OUTPUT)

    def problem(self) -> ProblemFinding:
        """Return the problem of an agent that has crashed without having sent a heartbeat."""
        return ProblemFinding(
            AGENT, "the agent has crashed", self.why, _CHECK_OUTPUT, explains_s=_ALWAYS
        )


def agent_problem(
    name: str, ends: AgentEnds, lost_after_s: float | None, now_s: float
) -> ProblemFinding | None:
    """Return the problem of an agent that has sent heartbeats; None if it runs steadily.

    Args:
        name: The agent's name.
        ends: The agent's latest ends.
        lost_after_s: The timeout that the agent has exceeded; None if it is not lost.
        now_s: Monotonic time.
    """
    goodbye = f"local/flockmq/agent/{name}/goodbye"
    how_often = f" {ends.in_a_row} times in a row" if ends.in_a_row > 1 else ""
    closed = f"its connection has closed{how_often} without a goodbye"
    advice = f"{_CHECK_OUTPUT}; if it exits on purpose, make it publish on {goodbye}"
    if ends.is_crashing(now_s):
        advice += f"; this clears {CALM_S:g} s after its last exit"
        return ProblemFinding(AGENT, f"the agent {name} keeps crashing", closed, advice)
    if lost_after_s is not None:
        return ProblemFinding(
            AGENT, f"the agent {name} is lost",
            f"it has sent no heartbeat for more than {lost_after_s:g} s, and no goodbye",
            "start it (on a board: `sudo systemctl restart flockmq-agent`); if it will not return, publish "
            f"an empty message on {goodbye} at its device",
        )  # fmt: skip
    if ends.is_steady(now_s):
        return None
    if ends.has_returned:
        return ProblemFinding(AGENT, f"the agent {name} has restarted", closed, advice, NOTE)
    return ProblemFinding(AGENT, f"the agent {name} has exited", closed, advice)
