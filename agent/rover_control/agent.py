"""The base class of a rover's agent."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from rover_control.errors import UsageError

if TYPE_CHECKING:
    from rover_control.report import Report
    from rover_control.result import Result

STEP_S_MAX: Final = 1.0
"""The longest step. A pose is valid for 1.5 s."""
TIMEOUT_S: Final = 1.5


class Agent:
    """What a rover senses in each step, and what it does with its model's results.

    Override `sense` and `act`, and pass the class to `run`. Each method is called from a thread of its own, so a slow
    one delays no other. A slow sensor gets its own thread in an additional method whose name begins with `sense_`.

    Args:
        rover: The hardware. Under `run`, its methods obey the rules that stop the rover.
    """

    step_s: float = 0.1
    """The time between two steps. Each step calls `sense`, `pose`, and the hardware's `stick` if it has one."""
    timeout_s: float = TIMEOUT_S
    """The rover stops if its command comes from a result of this age, or if a sensor takes this long. Unless your class
    sets it, a command lasts only three typical intervals between results, but at least 0.5 s."""
    act_timeout_s: float = 30
    """How long `act` may take, for example for a gripper. The heartbeats then stop, so a board restarts the agent."""
    claim: str | None = None
    """The id of the object that the rover claims, as in a result's `rows`. Each pose reports it."""

    def __init__(self, rover: Any) -> None:
        self.rover = rover

    def sense(self, report: Report) -> None:
        """Read the sensors, and add what they show to the report."""

    def pose(self) -> Mapping[str, Any] | None:
        """Return the rover's pose, or None if it is unknown. By default, the hardware's `pose` method gives it."""
        return self.rover.pose() if hasattr(self.rover, "pose") else None

    def act(self, result: Result, report: Report) -> None:
        """Call `self.rover.drive` or `self.rover.stop` for the model's newest result."""


def sense_methods(agent: Agent) -> dict[str, Callable[[Report], None]]:
    """Return the methods that each step calls before `pose`, by name."""
    kind = type(agent)
    names = [name for name in dir(kind) if name.startswith("sense_")]
    if kind.sense is not Agent.sense:
        names.insert(0, "sense")
    return {name: getattr(agent, name) for name in names if callable(getattr(kind, name))}


def states_timeout(agent: Agent) -> bool:
    """Return whether an agent has a `timeout_s` of its own, even if that equals the default."""
    owners = (owner for owner in (agent, *type(agent).__mro__) if owner is not Agent)
    return agent.timeout_s != TIMEOUT_S or any("timeout_s" in vars(owner) for owner in owners)


def report_pose(agent: Agent, report: Report, reading: str) -> None:
    """Add an agent's pose and claim to a report, as the reading of that name."""
    if (pose := agent.pose()) is None:
        return
    if not isinstance(pose, Mapping):
        raise UsageError(
            f'`pose` has returned {pose!r:.80}; return a dictionary like {{"x_m": 1, "y_m": 2, "heading_rad": 0}}'
        )
    report.reading(reading, **(pose if agent.claim is None else {**pose, "claim": agent.claim}))


def check(agent: Agent) -> None:
    """Raise `UsageError` if an agent's class cannot work."""
    if not hasattr(agent, "rover"):
        raise UsageError("the agent's `__init__` must call `super().__init__(rover)`")
    if not 0 < agent.step_s <= STEP_S_MAX or agent.step_s >= agent.timeout_s:
        raise UsageError(
            f"step_s is {agent.step_s}, but must be above 0, at most {STEP_S_MAX}, and below timeout_s"
        )
    calls = dict.fromkeys(sense_methods(agent), ("report",)) | {
        "pose": (),
        "act": ("result", "report"),
    }
    for name, arguments in calls.items():
        method = getattr(agent, name)
        if inspect.iscoroutinefunction(method) or not accepts(method, *arguments):
            raise UsageError(
                f"write the agent's method as `def {name}({', '.join(('self', *arguments))}):`"
            )


def accepts(function: Callable[..., Any], *arguments: object) -> bool:
    """Return whether a function can be called with these arguments."""
    try:
        inspect.signature(function).bind(*arguments)
    except TypeError:
        return False
    return True
