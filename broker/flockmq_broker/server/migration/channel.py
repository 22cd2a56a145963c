"""Requests to other devices and their answers, as unicast on the topic that clients neither receive nor write.

Calls (`flockmq_broker/services/rpc/`) would not do: clients may subscribe to them, and programs may answer in their
device's name.

On failure: a request without a valid answer in time raises `NotMoved`. Devices of earlier releases never answer.
Malformed messages are ignored.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.multipart import Joiner, divide
from flockmq_broker.server.migration.host import Declined, NotMoved
from flockmq_broker.server.migration.limits import CALL_S, LOOK_S, REQUESTS_MAX
from flockmq_broker.server.migration.wire import Envelope, Request
from flockmq_broker.topics.clients_topic import MOVING_PART

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.server.migration.host import Host

__all__ = ["Channel"]

logger = get_logger(__name__)

_NUMBER_BYTES: Final = 6
_encode: Final = msgspec.msgpack.encode


class Channel:
    """The requests of one device, and those to it.

    Args:
        host: The device.
        serve: Returns the answer to a device's request, or raises `NotMoved`.
    """

    def __init__(self, host: Host, serve: Callable[[str, Request], Awaitable[object]]) -> None:
        self._host = host
        self._serve = serve
        self._joiner = Joiner()
        self._waiting: dict[tuple[str, bytes], asyncio.Future[Envelope]] = {}
        self._serving = 0

    async def call(self, to: str, request: Request, form: object, seconds: float = CALL_S) -> Any:
        """Return a device's answer, which must have this type."""
        number = secrets.token_bytes(_NUMBER_BYTES)
        answer = self._waiting[to, number] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(seconds):
                asking = Envelope(is_answer=False, content=msgspec.Raw(_encode(request)))
                await self._send(to, number, asking, seconds)
                envelope = await answer
            if envelope.problem:
                raise Declined(f"{to} says: {envelope.problem[:200]!r}")
            return msgspec.msgpack.decode(envelope.content, type=form)
        except TimeoutError:
            raise NotMoved(f"{to} does not answer") from None
        except (ValueError, RecursionError) as error:
            raise NotMoved(f"no valid answer from {to}: {error}") from None
        finally:
            del self._waiting[to, number]

    def on_message(self, payload: bytes, sender: str) -> None:
        """Take a message that begins with MOVING_PART. The number of its request and a part of the body follow."""
        number, part = payload[1 : 1 + _NUMBER_BYTES], payload[1 + _NUMBER_BYTES :]
        try:
            body = self._joiner.add(sender, number.hex(), part, time.monotonic())
            if body is None:
                return
            envelope = msgspec.msgpack.decode(body, type=Envelope)
            if not envelope.is_answer and self._serving < REQUESTS_MAX:
                request = msgspec.msgpack.decode(envelope.content, type=Request)
                self._serving += 1
                self._host.spawn(self._answer(sender, number, request))
        except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
            logger.debug("a malformed message about sessions from %s: %s", sender, error)
            return
        answer = self._waiting.get((sender, number))
        if envelope.is_answer and answer is not None and not answer.done():
            answer.set_result(envelope)

    async def _answer(self, sender: str, number: bytes, request: Request) -> None:
        try:
            try:
                content, problem = await self._serve(sender, request), ""
            except NotMoved as error:
                content, problem = None, str(error)
            answer = Envelope(
                is_answer=True, content=msgspec.Raw(_encode(content)), problem=problem
            )
            async with asyncio.timeout(CALL_S):
                await self._send(sender, number, answer, CALL_S)
        except (TimeoutError, ValueError) as error:
            logger.warning("no answer about a session can be sent to %s: %r", sender, error)
        finally:
            self._serving -= 1

    async def _send(self, to: str, number: bytes, envelope: Envelope, seconds: float) -> None:
        for part in divide(_encode(envelope)):
            while not self._host.send(MOVING_PART + number + part, to, seconds):  # noqa: ASYNC110 - the mesh has no event for it
                await asyncio.sleep(LOOK_S)
