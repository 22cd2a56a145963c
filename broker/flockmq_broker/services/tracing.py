"""The service by which other devices, and `flockmq trace`, ask a device about a topic."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.node.tracing.answer import Reason, Why
from flockmq_broker.topics.trace_messages import CALL, SERVICE

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.node.node import Node
    from flockmq_broker.services.rpc.calls import Calls, Request

__all__ = ["Question", "serve_traces"]


ITSELF: Final = "the device itself"


class Question(msgspec.Struct):
    """What is asked."""

    topic: str


def serve_traces(node: Node, calls: Calls, reads: Callable[[str], bool]) -> None:
    """Answer questions about topics from now on.

    Args:
        node: The device's node.
        calls: Its calls.
        reads: Returns whether the device itself reads what its clients publish on a topic.
    """

    async def answer(request: Request) -> bytes:
        if not request.call.startswith(CALL):
            raise ValueError(f"the id of a call to {SERVICE} begins with {CALL}")
        question = msgspec.json.decode(request.payload, type=Question)
        found = await node.trace(question.topic)
        if reads(question.topic):
            if found.last is None or found.last.origin == node.device:
                found.gets.append(ITSELF)
            else:
                text = "reads only what its own clients publish, and the last message came from"
                reason = Reason(Why.ELSEWHERE, f"{text} {found.last.origin}", ITSELF)
                found.reasons.append(reason)
        return msgspec.json.encode(found)

    calls.serve(SERVICE, answer)
