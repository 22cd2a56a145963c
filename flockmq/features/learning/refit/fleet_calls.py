"""Sends the calls of a refit to the fleet, signed by the operator."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

import msgspec

from flockmq.features.learning.refit.messages import (
    SERVICE,
    SIGNATURE_KIND,
    AddressedRequest,
    Reply,
)
from flockmq.models.publishing.device_calls import DeviceCalls, NoServiceError
from flockmq_agent.contract.errors import NoDevice
from flockmq_broker.api.runtime import wall_ms

if TYPE_CHECKING:
    from flockmq.features.learning.refit.rounds import Exchange
    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.core.signed_documents.signer import Signer

_T = TypeVar("_T")


async def exchange_with_fleet(
    exchange: Exchange[_T], access: FleetAccess, fleet: FleetSnapshot, signer: Signer, name: str
) -> _T:
    """Send each call of an exchange about a model, and return the exchange's result.

    Raises:
        NoDevice: The connection fails.
        IdentityUnusable: The identity is not an operator's.
    """
    async with access.connect() as client:
        calls = DeviceCalls(client, access, fleet)
        await calls.subscribe()
        reply: Reply | None = None
        while True:
            try:
                device, request = exchange.send(reply)
            except StopIteration as end:
                result: _T = end.value
                return result
            now_ms = wall_ms()
            addressed = AddressedRequest(
                site=fleet.site, name=name, made_ms=now_ms, device=device, via=fleet.device, request=request
            )  # fmt: skip
            payload = signer.sign_as(SIGNATURE_KIND, msgspec.json.encode(addressed), now_ms)
            try:
                reply = await calls.call(device, SERVICE, payload, Reply)
            except NoServiceError:
                reply = Reply(
                    refused="it keeps no examples; it needs keep_answers in [ask] or [learn], without refit = false"
                )
            except NoDevice:
                reply = None
