"""Which device has which session: each one announces its list, so that a CONNECT needs no question.

Changes are announced at once. With a new link, a device that knows of any session asks for all lists. So nothing is
sent in a site without such sessions. The lists of others are in memory only; sessions that ended here are stored.

On failure: a notice is repeated while the mesh is full. Malformed ones are ignored.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.server.migration.limits import (
    ENDED_MAX,
    LINKED_S,
    NOTICE_ROWS_MAX,
    RETRY_S,
    ROWS_MAX,
    START_S,
)
from flockmq_broker.server.migration.wire import Has, Notice, Row

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.local_session import Name

__all__ = ["Directory"]

_decode: Final = msgspec.json.Decoder(Notice).decode


class Directory:
    """The lists of all devices, as one device knows them."""

    def __init__(self, host: Host) -> None:
        self.keeper: str = dict(host.take_stored("keeper", str)).get("", "")
        """The neighbour that keeps this device's copies."""
        self.on_notice: Callable[[str, Notice], None] = lambda *_: None
        """Called with each notice of another device, once it is entered."""
        self._host = host
        ended = sorted((row for _, row in host.take_stored("end", Row)), key=lambda row: row.epoch)
        self._own: dict[int, Row] = {row.line: row for row in ended}
        self._ended = dict.fromkeys(self._own)
        self._rows: dict[int, dict[tuple[str, int], Row]] = {}
        """By key, then by device and line."""
        self._listed: dict[str, set[tuple[int, int]]] = {}
        """By device, the longest silent first: keys and lines."""
        self._heard: set[str] = set()
        """The devices that have sent a notice since the start; as many as the mesh has names."""
        self._count = 0
        self._changed: dict[int, Row] = {}
        self._is_whole_due = self._asks = self._is_scheduled = False
        self._whole_s = -RETRY_S
        self._has_known: bool = dict(host.take_stored("known", bool)).get("", False)
        self._known_s: float = time.monotonic() + START_S * self._has_known

    @property
    def is_known(self) -> bool:
        """Whether the lists of others have had time to arrive since the start."""
        return time.monotonic() >= self._known_s

    def rows(self, key: int, line: int | None = None) -> list[tuple[str, Row]]:
        """Return the devices and rows of a key, or of one of its lines, the highest epoch first."""
        found = [(device, row) for (device, _), row in self._rows.get(key, {}).items()]
        if line is not None:
            found = [each for each in found if each[1].line == line]
        return sorted(found, key=lambda each: (each[1].epoch, each[1].holder or each[0]))[::-1]

    def lines(self, key: int) -> list[list[tuple[str, Row]]]:
        """Return the rows of each line that has not ended, the line with the highest epoch first."""
        lines: defaultdict[int, list[tuple[str, Row]]] = defaultdict(list)
        for each in self.rows(key):
            lines[each[1].line].append(each)
        return [rows for rows in lines.values() if rows[0][1].has is not Has.END]

    def lists(self, device: str, key: int, line: int) -> bool:
        """Return whether a device has a session or its copy."""
        row = self._rows.get(key, {}).get((device, line))
        return row is not None and row.has is not Has.END

    def others(self, name: Name) -> frozenset[str]:
        """Return the other devices that list a session, or that did and have not been heard since the start."""
        listing = {device for device, _ in self.rows(name.key, name.line)}
        return (name.others - self._heard | listing) - {self._host.device}

    # This device's list.

    def put(self, row: Row) -> None:
        """Change this device's list."""
        if self._own.get(row.line) == row:
            return
        if row.line in self._ended:
            del self._ended[row.line]
            self._host.store("end", str(row.line), None)
        self._own[row.line] = self._changed[row.line] = row
        self._enter(self._host.device, row)
        if row.has is Has.NOTHING:
            del self._own[row.line]
        elif row.has is Has.END:
            self._ended[row.line] = None
            self._host.store("end", str(row.line), row)
            if len(self._ended) > ENDED_MAX:
                oldest = self._own[next(iter(self._ended))]
                self.put(Row(oldest.key, oldest.line, 0, Has.NOTHING))
        self._schedule(0.0)

    def start(self) -> None:
        """Enter the sessions that had ended before the start."""
        for row in self._own.values():
            self._enter(self._host.device, row)

    def name_keeper(self, keeper: str) -> None:
        """Announce which neighbour keeps the copies. Others drop theirs."""
        if keeper != self.keeper:
            self.keeper, self._is_whole_due = keeper, True
            self._host.store("keeper", "", keeper)
            self._schedule(0.0)

    def on_link_up(self) -> None:
        """Have all lists sent, since a device behind the new link may lack them."""
        if self._rows:
            self._host.spawn(self._ask())

    async def _ask(self) -> None:
        await asyncio.sleep(LINKED_S)
        self._is_whole_due = self._asks = True
        self._schedule(0.0)

    def _schedule(self, delay_s: float) -> None:
        if not self._host.linked:
            self._changed.clear()  # the next link gets the whole list
        elif not self._is_scheduled:
            self._is_scheduled = True
            self._host.spawn(self._announce(delay_s))

    async def _announce(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        self._is_scheduled = False
        whole, self._is_whole_due = self._is_whole_due, False
        rows = list((self._own if whole else self._changed).values())
        self._changed = {}
        for at in range(0, max(len(rows), whole), NOTICE_ROWS_MAX):
            is_first = whole and not at
            some = rows[at : at + NOTICE_ROWS_MAX]
            notice = Notice(some, self.keeper, is_first, is_first and self._asks)
            if not self._host.send(msgspec.json.encode(notice)):
                self._is_whole_due = True
                self._schedule(RETRY_S)
                return
        if whole:
            self._asks, self._whole_s = False, time.monotonic()

    # The lists of others.

    def on_message(self, payload: bytes, sender: str) -> None:
        """Take a message that begins with MOVING_LIST."""
        try:
            notice = _decode(payload)
        except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
            return
        self._heard.add(sender)
        if notice.whole:
            self._forget(sender)
            self._known_s = min(self._known_s, time.monotonic() + 2 * LINKED_S)
        for row in notice.sessions:
            self._enter(sender, row)
        while self._count > ROWS_MAX:
            self._forget(next(each for each in self._listed if each != self._host.device))
        if notice.sessions and not self._has_known:
            self._has_known = True
            self._host.store("known", "", value=True)
        if notice.asks and self._own:
            self._host.spawn(self._answer())
        self.on_notice(sender, notice)

    async def _answer(self) -> None:
        """Send the whole list, once for all questions of a second."""
        asked_s = time.monotonic()
        await asyncio.sleep(max(0.0, self._whole_s + RETRY_S - asked_s))
        if self._whole_s < asked_s:
            self._is_whole_due = True
            self._schedule(0.0)

    def _enter(self, device: str, row: Row) -> None:
        listed = self._listed[device] = self._listed.pop(device, set())
        rows = self._rows.setdefault(row.key, {})
        self._count -= len(listed)
        if row.has is Has.NOTHING:
            rows.pop((device, row.line), None)
            listed.discard((row.key, row.line))
        else:
            rows[device, row.line] = row
            listed.add((row.key, row.line))
        self._count += len(listed)
        if not rows:
            del self._rows[row.key]
        if not listed:
            del self._listed[device]

    def _forget(self, device: str) -> None:
        for key, line in list(self._listed.get(device, ())):
            self._enter(device, Row(key, line, 0, Has.NOTHING))
