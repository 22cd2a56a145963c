"""The delay and the packet loss of a simulated network, which `LocalSwarm` and `SwarmEnv` share."""

from __future__ import annotations

import math
from itertools import pairwise
from numbers import Real
from typing import Any, Final, NamedTuple

from flockmq_agent.contract.errors import ConfigError

__all__ = ["RESEND_S", "Conditions", "check_conditions", "rises"]

RESEND_S: Final = 0.2
"""The shortest retransmission timeout of Linux's TCP."""


class Conditions(NamedTuple):
    """How bad a network is: the shortest and the longest time that a packet takes, and the share that is lost."""

    delay_s: tuple[float, float] = 0, 0
    loss: float = 0


def check_conditions(delay_s: Any, loss: Any) -> Conditions:
    """Return the conditions that a user has passed. Raises `ConfigError`."""
    delays = tuple(delay_s) if isinstance(delay_s, tuple | list) else (delay_s, delay_s)
    if not (len(delays) == 2 and rises(0, *delays) and delays[1] < math.inf):
        raise ConfigError(f"delay_s is {delay_s!r}; pass seconds, such as 0.02 or (0.01, 0.1)")
    if not (rises(0, loss) and loss < 1):
        raise ConfigError(f"loss is {loss!r}; pass a share from 0 to below 1, such as 0.1")
    return Conditions((float(delays[0]), float(delays[1])), float(loss))


def rises(*values: Any) -> bool:
    """Return whether the values are numbers, of which none is below the one before."""
    return all(isinstance(value, Real) for value in values) and all(
        one <= other for one, other in pairwise(values)
    )
