"""Hands the operations of agents to the device's agent, and reports those that it refuses.

An operation that has changed nothing is never a success. Its publish raises `Rejected`, which an MQTT 5 client gets as
a reason code with a reason string. Other clients cannot be told that way, so each refusal is also published on
`REFUSED_TOPIC`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from flockmq_broker.base.errors import Refused, Rejected
from flockmq_broker.topics.device_topics import REFUSED_TOPIC

if TYPE_CHECKING:
    from asyncio import Future
    from collections.abc import Callable

    from flockmq_broker.node.problems import NodeProblems

__all__ = ["ApplyOperation", "Operations"]

ApplyOperation: TypeAlias = "Callable[[str, bytes], Future[None] | None]"
"""Takes topic and payload. Returns a future if the operation goes on in later turns."""

ECHOED_MAX: Final = 1_024
"""Maximum length of the topic and of the payload in a refusal. Usual operations come back whole."""


class Operations:
    """The operations of one node. `publish` sends a payload on a local topic."""

    def __init__(self, publish: Callable[[str, bytes], None], problems: NodeProblems) -> None:
        self._publish = publish
        self._problems = problems
        self.agent: ApplyOperation = self._refuse_without_agent
        """See `Node.serve_operations`."""
        self.unfinished: Future[None] | None = None
        """The end of the last operation, if that goes on in later turns."""

    def apply(self, topic: str, payload: bytes) -> None:
        """Apply an operation.

        Raises:
            Rejected: The operation has changed nothing. That has been reported.
            Refused: The mesh is full; try again later.
        """
        self.unfinished = None
        try:
            self.unfinished = self.agent(topic, payload)
        except Rejected as rejection:
            self.report(topic, payload, rejection)
            raise

    def report(self, topic: str, payload: bytes, rejection: Rejected) -> None:
        """Publish that an operation was refused."""
        refusal = {
            "topic": topic[:ECHOED_MAX],
            "payload": payload[:ECHOED_MAX].decode(errors="replace"),
            "reason": rejection.reason,
            "remedy": rejection.remedy,
        }
        with suppress(Refused):  # raising it would make the client repeat the operation
            self._publish(REFUSED_TOPIC, msgspec.json.encode(refusal))

    def _refuse_without_agent(self, topic: str, _: bytes) -> None:
        rejection = Rejected(
            f"{topic:.100} has no effect, since this node has no agent",
            "send it to a device of `flockmq run`",
        )
        self._problems.report(str(rejection))
        raise rejection
