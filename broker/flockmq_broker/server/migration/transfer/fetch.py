"""Fetches a session from another device, for its client or as a copy, so that no message is missing or there twice.

1. The source begins to note which messages the session gets. This device waits until it has come as far.
2. This device begins to collect messages. The source waits until it has come as far, and then lends all that waits.
3. That goes into the delivery log. What was collected follows, without what the source has noted.

On failure: `NotMoved`, and nothing is left here. The source has given nothing up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX, PROPERTIES_BYTES_MAX
from flockmq_broker.server.migration.host import NotMoved
from flockmq_broker.server.migration.limits import CALL_S, CATCH_UP_S, REPEATS_S, STAGED_BYTES_MAX
from flockmq_broker.server.migration.tap import Listening, check_filters, hash_of, may_leave
from flockmq_broker.server.migration.wire import Cut, Frozen, Opened, Page, Read
from flockmq_broker.storage.delivery_log.losses import Kind
from flockmq_broker.topics.topic_names import is_publishable

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.migration.channel import Channel
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.wire import Filters, Open, State
    from flockmq_broker.storage.delivery_log.entry import Entry
    from flockmq_broker.storage.delivery_log.reader import Reader

__all__ = ["Fetch", "Fetched", "is_in_flight"]


class Fetched(NamedTuple):
    """A session that has arrived. Unless its filters are taken over before the next `await`, messages are missed."""

    filters: Filters
    state: State
    reader: Reader
    """For which its messages wait."""
    in_flight: list[Entry]
    """The first of them, which have packet ids."""
    withheld: int = 0
    """Messages that must stay at the source."""


class Fetch:
    """One attempt to fetch a session from a source. If it `needs_whole`, it fails where messages may be missing."""

    def __init__(
        self, host: Host, channel: Channel, source: str, request: Open, *, needs_whole: bool = False
    ) -> None:
        self._needs_whole = needs_whole
        self._host, self._channel, self._source, self._request = host, channel, source, request
        self._staged: list[Entry] = []
        self._staged_bytes = 0
        self._in_flight: list[Entry] = []

    async def run(self, on_opened: Callable[[Filters], None] = lambda _: None) -> Fetched | None:
        """Return the session; None if the source does not have it, or another client uses it."""
        host, request = self._host, self._request
        opened: Opened | None = await self._channel.call(self._source, request, Opened | None)
        if opened is None:
            return None
        # Copies leave half of the room to this device's own clients.
        check_filters(host.router, opened.filters, 0.5 if request.address is None else 1.0)
        on_opened(opened.filters)
        await host.reach(opened.vector, REPEATS_S)
        gaps = host.gaps()
        listening = Listening(host.router, opened.filters, self._stage)
        title = f"session {request.name} from {self._source} ({opened.loan:x})"
        reader = host.log.open(Kind.ARRIVING, title, stored=False)
        try:
            cut = Cut(opened.loan, host.vector(), host.compared.recent(listening.matches))
            frozen: Frozen = await self._channel.call(
                self._source, cut, Frozen, CATCH_UP_S + CALL_S
            )
            withheld = await self._read(opened.loan, reader, frozen.state)
            await host.reach(frozen.vector, REPEATS_S)
            for entry in self._new_entries(frozen):
                if request.address is None and host.compared.has(entry):
                    frozen.state.unsure[entry.topic] = entry.clock, bool(entry.payload)
                else:
                    host.log.append([reader], entry)
            self._check_room(reader)
        except BaseException:
            host.log.close(reader)
            raise
        finally:
            listening.close()
        frozen.state.is_whole &= host.gaps() == gaps
        return Fetched(opened.filters, frozen.state, reader, self._in_flight, withheld)

    def _stage(self, entry: Entry) -> None:
        self._staged_bytes += 2 * entry.size_bytes  # with the objects of Python
        if self._staged_bytes <= STAGED_BYTES_MAX:
            self._staged.append(entry)

    def _check_room(self, reader: Reader) -> None:
        if reader.lost:
            raise NotMoved("the delivery log has no room for its messages")
        if self._staged_bytes > STAGED_BYTES_MAX:
            raise NotMoved("new messages come faster than its backlog")

    async def _read(self, loan: int, reader: Reader, state: State) -> int:
        """Log what waits at the source. Returns how many messages must stay there."""
        withheld, most = 0, self._host.router.limits.inflight_messages_max
        while True:
            if self._needs_whole and (state.lost or not state.is_whole):
                raise NotMoved(f"{self._source} may lack messages, too")
            page: Page = await self._channel.call(self._source, Read(loan), Page)
            for entry in page.entries:
                if not _is_valid(entry):
                    raise NotMoved(f"{self._source} sends an invalid message")
                if is_in_flight(entry) and len(self._in_flight) == reader.waiting < most:
                    self._in_flight.append(entry)
                    entry.has_expired = False
                if not entry.has_expired:
                    self._host.log.append([reader], entry)
            self._host.router.ingress.request_flush()
            self._check_room(reader)
            withheld, state.lost = withheld + page.withheld, state.lost + page.lost
            if page.is_last:
                return withheld

    def _new_entries(self, frozen: Frozen) -> list[Entry]:
        """Return the collected messages that the session does not have, and that no value of it has replaced."""
        seen = {frozen.seen[at : at + 8] for at in range(0, len(frozen.seen), 8)}
        return [
            entry
            for entry in self._staged
            if hash_of(entry) not in seen and not self._is_replaced(entry, frozen)
        ]

    def _is_replaced(self, entry: Entry, frozen: Frozen) -> bool:
        """Return whether a retained message is older than one that the source got first, and therefore skipped."""
        version = entry.clock, entry.origin
        if not entry.retained or version >= frozen.values.get(entry.topic, version):
            return False
        value = self._host.mesh.retained.get(entry.topic)
        return value is not None and (value.clock, value.origin) != version


def is_in_flight(entry: Entry) -> bool:
    """Return whether a message has a packet id."""
    return not entry.origin and entry.clock > 0


def _is_valid(entry: Entry) -> bool:
    return (
        is_publishable(entry.topic)
        and may_leave(entry.topic)
        and entry.qos in {1, 2}
        and len(entry.payload) <= MESSAGE_BYTES_MAX
        and len(entry.properties) <= 2 * PROPERTIES_BYTES_MAX  # with subscription identifiers
        and 0 <= entry.clock < (1 << 63 if entry.origin else 1 << 16)
    )
