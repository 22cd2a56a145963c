"""Assigns each Edge TPU of a machine to at most one model.

A model takes a free accelerator. If none is free, it takes one from the model of the lowest rank below its own, which
continues on the CPU. Models do not share an accelerator, because it caches the weights of only one model, and would
load them again at each change. An accelerator that another program uses is left alone.
"""

from __future__ import annotations

import asyncio
import enum
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakKeyDictionary

from flockmq_agent.core.interfaces.backend import RuntimeUnavailable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.engine.edge_tpu.hardware import Accelerator


class TpuPriority(enum.IntEnum):
    """The order in which models get accelerators, from first to last."""

    NAMED = enum.auto()
    """`[model]`, if its `edge_tpu` names an accelerator."""
    CAMERA = enum.auto()
    """A camera's detector, which is usually the device's heaviest model."""
    MODEL = enum.auto()
    SHARED = enum.auto()
    """A model of `[share]`, which runs for other devices."""


class Owner(Protocol):
    """A model that wants an accelerator."""

    name: str
    """The model's name in messages."""
    rank: tuple[TpuPriority, int]
    """The model's priority and a number that orders models of the same priority. The lower rank wins."""
    accelerator: Accelerator | None
    """The accelerator that the model has open."""

    @property
    def in_use(self) -> str:
        """The name of the accelerator on which the model runs; empty if the CPU runs it."""

    async def give_up(self, reason: str) -> None:
        """Close the accelerator, and wait until it is free."""


class AcceleratorsTakenError(RuntimeUnavailable):
    """Every matching accelerator is used by another model of this device that has higher priority."""


class Owners:
    """The models of one event loop that want an accelerator. Obtain it with `of_running_loop`.

    Attributes:
        members: The models, which add and remove themselves.
        opening: Held from the choice of an accelerator until it is open. The kernel shows a claim only after that.
    """

    def __init__(self) -> None:
        self.members: set[Owner] = set()
        self.opening = asyncio.Lock()

    @classmethod
    def of_running_loop(cls) -> Owners:
        """Return the instance that all models of the running event loop use."""
        return _BY_LOOP.setdefault(asyncio.get_running_loop(), cls())

    def users(self) -> dict[str, str]:
        """Return the name of the model that runs on each accelerator."""
        return dict(
            sorted((member.in_use, member.name) for member in self.members if member.in_use)
        )

    def is_named_by_a_model(self) -> bool:
        """Return whether a model has an accelerator because its `edge_tpu` names it."""
        return any(
            member.rank[0] is TpuPriority.NAMED and member.accelerator for member in self.members
        )

    async def take(self, claimant: Owner, candidates: Sequence[Accelerator]) -> Accelerator:
        """Return the first candidate that is free, or else take one from its owner. Hold `opening` meanwhile.

        Raises:
            RuntimeUnavailable: The claimant can have none of the candidates.
        """
        owners = {
            member.accelerator: member
            for member in self.members
            if member.accelerator in candidates
        }
        obstacles = {
            candidate: candidate.obstacle() for candidate in candidates if candidate not in owners
        }
        for accelerator, obstacle in obstacles.items():
            if not obstacle:
                return accelerator
        reasons = list(obstacles.values())
        for accelerator in sorted(
            filter(None, owners), key=lambda accelerator: owners[accelerator].rank, reverse=True
        ):
            owner = owners[accelerator]
            if claimant.rank < owner.rank:
                await owner.give_up(_taken(claimant, accelerator))
                return accelerator
            reasons.append(_taken(owner, accelerator))
        raise (RuntimeUnavailable if obstacles else AcceleratorsTakenError)("; ".join(reasons))


def _taken(owner: Owner, accelerator: Accelerator) -> str:
    return f"{owner.name} has priority and uses {accelerator}"


_BY_LOOP: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, Owners]] = WeakKeyDictionary()
