"""The part that passes a client's query about stops on to the robot that it names. Every device has it."""

# ruff: noqa: D102 - `Part` documents the overridden methods

import asyncio
from typing import Final

import msgspec

from flockmq_agent.contract.local_topics import EXPLAIN_TOPIC, EXPLAINED_TOPIC
from flockmq_agent.core.parts.base import Listeners, Part, PartTasks
from flockmq_agent.core.parts.context import PartContext
from flockmq_broker.api.topics import Delivered

QUERIES_MAX: Final = 4
"""Queries about stops that wait for their turn; further ones are dropped. People ask them by hand."""


class StopQueries(Part):
    """Answers the queries of this device's clients, one at a time."""

    def __init__(self, context: PartContext) -> None:
        self._context = context
        self._queries: asyncio.Queue[bytes] = asyncio.Queue(QUERIES_MAX)

    def listens(self) -> Listeners:
        return {EXPLAIN_TOPIC: self._on_query}

    def runs(self) -> PartTasks:
        return {"queries about stops": self._explain}

    def _on_query(self, message: Delivered, _: object) -> None:
        if not self._queries.full():
            self._queries.put_nowait(message.payload)

    async def _explain(self) -> None:
        while True:
            query = await self._queries.get()
            from flockmq.features.hall.stops.client import fetch_stops  # noqa: PLC0415 - few devices are asked

            try:
                answer: object = await fetch_stops(self._context.calls, query)
            except (ValueError, RecursionError) as error:
                answer = {"problem": f"the query is malformed: {error}"}
            self._context.node.publish_nowait(EXPLAINED_TOPIC, msgspec.json.encode(answer))
