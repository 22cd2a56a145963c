"""Fetches the stops of any device of the site, for the page and the command line."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.hall.stops.records import SERVICE, StopRecord, StopsAnswer, StopsQuery
from flockmq_broker.api.errors import CallError, CallFailed, Refused

if TYPE_CHECKING:
    from flockmq_broker.api.node import RpcEndpoint

CALL_S: Final = 8.0
"""Time for the largest answer at 125 kbit/s."""


async def fetch_stops(calls: RpcEndpoint, request: bytes) -> StopsAnswer:
    """Return the answer to a `StopsQuery` in JSON.

    Raises:
        ValueError, RecursionError: The query is malformed.
    """
    query = msgspec.json.decode(request, type=StopsQuery)
    try:
        payload = await calls.call(
            query.device, SERVICE, msgspec.json.encode(query), timeout=CALL_S, binary=True, repeatable=True
        )  # fmt: skip
        return StopsAnswer(query, msgspec.json.decode(payload, type=list[StopRecord]))
    except (CallError, Refused, ValueError, RecursionError) as error:
        problem = f"does not report its stops ({error}); check it in `flockmq status`"
        if isinstance(error, CallFailed) and error.kind == "no-service":
            problem = "records no stops; it needs a [[command]]"
        return StopsAnswer(query, problem=f"{query.device} {problem}")
