"""Shows refused operations in the device's status.

The node tells a client of a refusal, and publishes it on `REFUSED_TOPIC`. Many clients look at neither, so an agent's
obstacles could be missing without anybody noticing. The latest refusals are therefore problems of the device, too.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

REFUSALS_MAX: Final = 8
"""Maximum topics whose refused operations are listed as problems; the latest stay. An estimate."""


class HarmlessRefusal(OperationRefused):
    """A refusal that Python's methods report without raising."""


class _Refusal(msgspec.Struct):
    """A message on `REFUSED_TOPIC`."""

    topic: str
    reason: str
    remedy: str


class RecentRefusals:
    """The latest refused operations of one device, as one problem for each topic."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._problems: dict[str, ProblemFinding] = {}
        """By topic, the latest last."""
        self._count = 0

    def on_refusal(self, message: Delivered, _: object) -> None:
        """Add the refusal that a message on `REFUSED_TOPIC` reports."""
        with suppress(msgspec.DecodeError):  # a program of this process may publish anywhere
            refusal = msgspec.json.decode(message.payload, type=_Refusal)
            self.add(refusal.topic, refusal.reason, refusal.remedy)

    def add(self, topic: str, reason: str, remedy: str) -> None:
        """List a refusal. It is logged only if its topic is new and the list has room, so no agent floods the log."""
        topic = topic[:100]
        self._count += 1
        is_new = self._problems.pop(topic, None) is None
        if is_new and len(self._problems) >= REFUSALS_MAX:
            del self._problems[next(iter(self._problems))]
        elif is_new:
            logger.warning("%s: %s: %s; %s", self._device, topic, reason, remedy)
        self._problems[topic] = ProblemFinding(
            "operation", f"an operation on {topic} was refused", reason, remedy,
            about=topic, times=self._count,
        )  # fmt: skip

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield the listed refusals, the latest last."""
        yield from self._problems.values()
