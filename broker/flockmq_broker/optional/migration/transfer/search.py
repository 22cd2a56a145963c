"""Finds the device from which to fetch a session: its owner, or else a replica holder, or else an older session."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.limits import ANSWER_S, CALL_S, LAST_ANSWER_S, LOST_ANSWER_S
from flockmq_broker.optional.migration.wire import ProbeRequest, RowKind

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.channel import MigrationChannel
    from flockmq_broker.optional.migration.directory import SessionDirectory
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.wire import DirectoryRow


class Source(NamedTuple):
    """A device, and the session or replica that it lists."""

    device: str
    row: DirectoryRow

    @property
    def owner(self) -> str:
        """The device that has the session itself."""
        return self.row.holder or self.device

    @property
    def rank(self) -> tuple[int, str]:
        """The order of claims: the highest wins."""
        return self.row.epoch, self.owner


def sources_of(directory: SessionDirectory, key: int) -> list[Source]:
    """Return the sessions with a key that have not ended, highest epoch first, each followed by its replicas."""
    groups: dict[tuple[int, str], list[Source]] = {}
    for rows in directory.lineages(key):
        for source in (Source(*listing) for listing in rows if listing[1].has is not RowKind.END):
            groups.setdefault((source.row.line, source.owner), []).append(source)
    return [
        source
        for group in sorted(groups.values(), key=lambda group: group[0].rank, reverse=True)
        for source in sorted(group, key=lambda source: source.row.has)
    ]


class SourceSearch:
    """Probes devices for sessions."""

    def __init__(self, host: MigrationHost, channel: MigrationChannel) -> None:
        self._host, self._channel = host, channel

    async def first(self, sources: list[Source]) -> Source | None:
        """Probe all sources at once. Return the first in order that confirms soon, or else any that confirms at all."""
        began_s = time.monotonic()
        probes = [asyncio.ensure_future(self._probe(source)) for source in sources]
        try:
            for source, probe in zip(sources, probes, strict=True):
                is_lost = source.device in self._host.lost_neighbours
                left_s = began_s + (LOST_ANSWER_S if is_lost else ANSWER_S) - time.monotonic()
                if left_s > 0:
                    await asyncio.wait([probe], timeout=left_s)
                if probe.done() and probe.result() is not None:
                    return source
            while not (
                answers := [probe.result() for probe in probes if probe.done() and probe.result()]
            ):
                if not (pending := [probe for probe in probes if not probe.done()]):
                    return None
                await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            return answers[0]
        finally:
            for probe in probes:
                probe.cancel()

    async def _probe(self, source: Source) -> Source | None:
        seconds = CALL_S if source.device in self._host.linked else LAST_ANSWER_S
        try:
            request = ProbeRequest(source.row.line)
            return (
                source if await self._channel.call(source.device, request, bool, seconds) else None
            )
        except MigrationError:
            return None
