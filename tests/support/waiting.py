"""Waiting for what happens elsewhere: for a condition, never for a time."""

from flockmq import testing
from flockmq.testing.waiting import DEADLINE_S

__all__ = ["DEADLINE_S", "until"]


async def until(condition, what, within_s=DEADLINE_S):
    """Wait until a condition holds; fail with `what` after a deadline, in seconds."""
    await testing.until(condition, what, timeout=within_s)
