"""Request-response RPC between devices for session migration.

Requests and responses are unicast on `CLIENTS_TOPIC`, which clients can neither read nor write. Ordinary calls
(`flockmq_broker/services/rpc/`) are unsuitable: clients may subscribe to them, and programs may answer in their
device's name.

On failure: a request without a valid and timely response raises `MigrationError`. Malformed messages are ignored.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.multipart import BodyAssembler, divide
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.optional.migration.host import MigrationDeclinedError, MigrationError
from flockmq_broker.optional.migration.limits import CALL_S, POLL_S, REQUESTS_MAX
from flockmq_broker.optional.migration.wire import (
    CutRequest,
    Envelope,
    MigrationRequest,
    ReadRequest,
)
from flockmq_broker.topics.clients_topic import MIGRATION_RPC_PREFIX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.optional.migration.host import MigrationHost

logger = get_logger(__name__)

_REQUEST_ID_BYTES: Final = 6
_encode: Final = msgspec.msgpack.encode


class MigrationChannel:
    """Sends this device's migration requests and serves those of other devices.

    Args:
        host: The device's services.
        serve: Returns the response to another device's request, or raises `MigrationError`.
    """

    def __init__(
        self, host: MigrationHost, serve: Callable[[str, MigrationRequest], Awaitable[object]]
    ) -> None:
        self._host = host
        self._serve = serve
        self._joiner = BodyAssembler()
        self._pending: dict[tuple[str, bytes], asyncio.Future[Envelope]] = {}
        self._transfers: set[tuple[str, bytes]] = set()
        """The pending requests that continue a transfer."""
        self._serving = 0

    async def call(
        self, to: str, request: MigrationRequest, response_type: object, seconds: float = CALL_S
    ) -> Any:
        """Send a request to a device, which may be this one. Return its response, decoded as `response_type`."""
        if to == self._host.device:
            response = _encode(await self._serve(to, request))
            return msgspec.msgpack.decode(response, type=response_type)
        request_id = secrets.token_bytes(_REQUEST_ID_BYTES)
        answer = self._pending[to, request_id] = asyncio.get_running_loop().create_future()
        if isinstance(request, CutRequest | ReadRequest):
            self._transfers.add((to, request_id))
        try:
            async with time_limit(seconds):
                request_envelope = Envelope(is_answer=False, content=msgspec.Raw(_encode(request)))
                await self._send(to, request_id, request_envelope, seconds)
                envelope = await answer
            if envelope.problem:
                raise MigrationDeclinedError(f"{to} says: {envelope.problem[:200]!r}")
            return msgspec.msgpack.decode(envelope.content, type=response_type)
        except TimeoutError:
            raise MigrationError(f"{to} does not answer") from None
        except (ValueError, RecursionError) as error:
            raise MigrationError(f"no valid answer from {to}: {error}") from None
        finally:
            del self._pending[to, request_id]
            self._transfers.discard((to, request_id))

    def fail_transfers(self, device: str) -> None:
        """End the transfers from a device that is probably gone, so that their clients can try its replica."""
        for key in sorted(key for key in self._transfers if key[0] == device):
            if not (answer := self._pending[key]).done():
                answer.set_exception(MigrationError(f"the link to {device} has ended"))

    def on_message(self, payload: bytes, sender: str) -> None:
        """Handle a message that begins with MIGRATION_RPC_PREFIX, the request id and one part of the body."""
        request_id, part = payload[1 : 1 + _REQUEST_ID_BYTES], payload[1 + _REQUEST_ID_BYTES :]
        try:
            body = self._joiner.add(sender, request_id.hex(), part, time.monotonic())
            if body is None:
                return
            envelope = msgspec.msgpack.decode(body, type=Envelope)
            if not envelope.is_answer and self._serving < REQUESTS_MAX:
                request = msgspec.msgpack.decode(envelope.content, type=MigrationRequest)
                self._serving += 1
                self._host.spawn(self._answer(sender, request_id, request))
        except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
            logger.debug("malformed session migration message from %s: %s", sender, error)
            return
        answer = self._pending.get((sender, request_id))
        if envelope.is_answer and answer is not None and not answer.done():
            answer.set_result(envelope)

    async def _answer(self, sender: str, request_id: bytes, request: MigrationRequest) -> None:
        try:
            try:
                content, problem = await self._serve(sender, request), ""
            except MigrationError as error:
                content, problem = None, str(error)
            answer = Envelope(
                is_answer=True, content=msgspec.Raw(_encode(content)), problem=problem
            )
            async with time_limit(CALL_S):
                await self._send(sender, request_id, answer, CALL_S)
        except (TimeoutError, ValueError) as error:
            logger.warning("cannot send a session migration response to %s: %r", sender, error)
        finally:
            self._serving -= 1

    async def _send(self, to: str, request_id: bytes, envelope: Envelope, seconds: float) -> None:
        for part in divide(_encode(envelope)):
            while not self._host.send(MIGRATION_RPC_PREFIX + request_id + part, to, seconds):  # noqa: ASYNC110 - the mesh has no event for it
                await asyncio.sleep(POLL_S)
