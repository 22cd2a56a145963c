"""The `trace` service, through which `flockmq trace` and other devices query a device about a topic."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.node.tracing.answer import ReasonKind, TraceReason
from flockmq_broker.topics.trace_messages import CALL, SERVICE

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.services.rpc.calls import Request, RpcEndpoint


ITSELF: Final = "the device itself"


class TraceRequest(msgspec.Struct):
    """The body of a trace request."""

    topic: str


def serve_traces(node: BrokerNode, calls: RpcEndpoint, reads: Callable[[str], bool]) -> None:
    """Start serving trace requests.

    Args:
        node: The device's node.
        calls: The device's calls, where the service is registered.
        reads: Returns whether the device itself consumes what its clients publish on a topic.
    """

    async def answer(request: Request) -> bytes:
        if not request.call.startswith(CALL):
            raise ValueError(f"the id of a call to {SERVICE} must begin with {CALL}")
        question = msgspec.json.decode(request.payload, type=TraceRequest)
        result = await node.trace(question.topic)
        if reads(question.topic):
            if result.last is None or result.last.origin == node.device:
                result.gets.append(ITSELF)
            else:
                text = "reads only what its own clients publish, and the last message came from"
                reason = TraceReason(ReasonKind.ELSEWHERE, f"{text} {result.last.origin}", ITSELF)
                result.reasons.append(reason)
        return msgspec.json.encode(result)

    calls.serve(SERVICE, answer)
