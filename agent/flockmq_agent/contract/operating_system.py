"""Refuses what needs Linux on other systems, where the operator's commands work nevertheless."""

import sys

from flockmq_agent.contract.errors import AgentError


def require_linux(what: str) -> None:
    """Raise an `AgentError` that begins with `what`, unless this is Linux."""
    if sys.platform != "linux":
        raise AgentError(f"{what} needs Linux, so use a board or Docker Compose for it")
