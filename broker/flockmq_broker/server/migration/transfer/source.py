"""Answers devices that fetch a session or its copy from this one.

Decides: only sessions that may move are lent, and only under their own name and roles. No connection that lives is
ended. If it is from another address than the new one, there are two clients with one name, and the new one gets
nothing. If it is from the same, the client has probably abandoned it, and the new one gets the session, too.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_broker.mqtt.reason_codes import SESSION_TAKEN_OVER
from flockmq_broker.server.migration.host import NotMoved, wait_until
from flockmq_broker.server.migration.limits import (
    CALL_S,
    DRAIN_S,
    HAND_OVER_S,
    LOAN_S,
    REQUESTS_MAX,
    RETRY_S,
)
from flockmq_broker.server.migration.transfer.outgoing import Loan
from flockmq_broker.server.migration.wire import Cut

if TYPE_CHECKING:
    from flockmq_broker.server.migration.host import Host
    from flockmq_broker.server.migration.local_session import Held
    from flockmq_broker.server.migration.local_sessions import Holder
    from flockmq_broker.server.migration.replication.replica import Copy
    from flockmq_broker.server.migration.replication.replica_store import Keeper
    from flockmq_broker.server.migration.wire import Frozen, Open, Opened, Page, Read

__all__ = ["Lender"]


class Lender:
    """The loans of one device."""

    def __init__(self, host: Host, holder: Holder, keeper: Keeper) -> None:
        self._host, self._holder, self._keeper = host, holder, keeper
        self._loans: dict[tuple[str, int], Loan] = {}

    def has(self, line: int) -> bool:
        """Return whether a session can be fetched here. If the device stops, it is to be fetched from the keeper."""
        self._keeper.expire()
        is_held = line in self._holder.lines and not self._holder.is_leaving
        return is_held or line in self._keeper.copies or line in self._keeper.fetching

    async def copy_of(self, request: Open) -> Copy | None:
        """Return a copy, or the better one that a holder which lives is handing over."""
        keeper, line = self._keeper, request.line
        copy = keeper.copies.get(line)
        await wait_until(
            lambda: (
                line not in keeper.fetching
                or (copy is not None and copy.record.holder not in self._host.linked)
            ),
            HAND_OVER_S,
        )
        keeper.note_gaps()
        keeper.expire()
        copy = keeper.copies.get(line)
        if copy is None or (copy.record.name, copy.record.key) != (request.name, request.key):
            return None
        return copy

    async def open(self, asker: str, request: Open) -> Opened | None:
        """Begin a loan; None if there is nothing to lend."""
        moves = request.address is not None
        source: Held | Copy | None
        if (source := self._holder.lines.get(request.line)) is not None:
            if (source.session.client_id, source.name.key) != (request.name, request.key):
                return None
            if (
                request.address is not None
                and source.session.output is not None
                and not await self._may_move(source, request.address)
            ):
                return None
        else:
            source = await self.copy_of(request) if moves else None
            if source is None:
                return None
        if len(self._loans) >= REQUESTS_MAX or not await wait_until(self._host.settle, CALL_S):
            raise NotMoved("it is busy")
        loan = Loan(self._host, source, moves=moves)
        self._loans[asker, loan.opened.loan] = loan
        self._host.spawn(self._watch(asker, loan))
        return loan.opened

    async def go_on(self, asker: str, request: Cut | Read) -> Frozen | Page:
        """Answer a request within a loan."""
        loan = self._loans.get((asker, request.loan))
        if loan is None:
            raise NotMoved("the fetch has taken too long")
        try:
            if isinstance(request, Cut):
                return await loan.cut(request)
            page = await loan.read()
        except NotMoved:
            self._close(asker, loan)
            raise
        if page.is_last:
            self._close(asker, loan)
        return page

    async def _may_move(self, held: Held, address: str) -> bool:
        """Return whether a session with a connection may move to a client at an address."""
        session, output = held.session, held.session.output
        assert output is not None, "the caller has looked"
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_S):
                await output.finish()
        if session.output is output and address == held.address:
            held.is_given_away = True
            return True
        if await held.is_alive(asyncio.get_running_loop().time()):
            return False
        if session.output is output:
            output.close("its client has connected to another device", SESSION_TAKEN_OVER)
        return not session.is_removed

    async def _watch(self, asker: str, loan: Loan) -> None:
        """End a loan that the other device has given up."""
        while not loan.is_closed:
            await asyncio.sleep(RETRY_S)
            if time.monotonic() - loan.used_s > LOAN_S:
                self._close(asker, loan)

    def _close(self, asker: str, loan: Loan) -> None:
        loan.close()
        self._loans.pop((asker, loan.opened.loan), None)
