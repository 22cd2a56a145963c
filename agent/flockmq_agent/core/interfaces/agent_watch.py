"""How a rollout learns whether a version has ended one of the device's agents."""

from collections.abc import Callable
from typing import NamedTuple, TypeAlias


class AgentsVerdict(NamedTuple):
    """What has become of the agents that read a model, since a version came into use."""

    failure: str = ""
    """Names an agent that was running then, and is lost or keeps crashing; empty if there is none."""
    is_open: bool = False
    """Whether an agent has ended so recently that it may either be restarting or have failed."""
    doubt: str = ""
    """Names an agent that does not run, but may have another cause than the version; empty if there is none."""


AgentWatch: TypeAlias = Callable[[float], AgentsVerdict]
"""Given the monotonic time in seconds at which the health window has ended, returns the verdict as it is now."""


def watch_no_agents() -> AgentWatch:
    """Return the watch of a follower that runs without a device."""
    return lambda _: AgentsVerdict()
