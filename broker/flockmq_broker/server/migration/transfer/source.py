"""Source side of session transfers: serves devices that fetch a session or its replica from this device.

Decides: only migratable sessions are transferred, and only under their own name and roles. A live connection is never
closed. If it comes from another address than the new connection, two clients share one name, and the new client gets
nothing. If it comes from the same address, the client has probably abandoned it, and the new connection gets the
session as well.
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
    """The outgoing session transfers of one device."""

    def __init__(self, host: Host, holder: Holder, keeper: Keeper) -> None:
        self._host, self._owner, self._replica_holder = host, holder, keeper
        self._transfers: dict[tuple[str, int], Loan] = {}

    def has(self, line: int) -> bool:
        """Return whether a session or its replica can be fetched from this device.

        While the device shuts down, its own sessions must be fetched from the replica holder instead.
        """
        self._replica_holder.expire()
        is_held = line in self._owner.lines and not self._owner.is_leaving
        return (
            is_held or line in self._replica_holder.copies or line in self._replica_holder.fetching
        )

    async def copy_of(self, request: Open) -> Copy | None:
        """Return the replica for a request, after waiting for a fresher one that its owner is handing over."""
        keeper, line = self._replica_holder, request.line
        replica = keeper.copies.get(line)
        await wait_until(
            lambda: (
                line not in keeper.fetching
                or (replica is not None and replica.record.holder not in self._host.linked)
            ),
            HAND_OVER_S,
        )
        keeper.note_gaps()
        keeper.expire()
        replica = keeper.copies.get(line)
        if replica is None or (replica.record.name, replica.record.key) != (
            request.name,
            request.key,
        ):
            return None
        return replica

    async def open(self, destination: str, request: Open) -> Opened | None:
        """Start a transfer. Return None if the session is not here, or another client is using it."""
        is_migration = request.address is not None
        source: Held | Copy | None
        if (source := self._owner.lines.get(request.line)) is not None:
            if (source.session.client_id, source.name.key) != (request.name, request.key):
                return None
            if (
                request.address is not None
                and source.session.output is not None
                and not await self._may_migrate(source, request.address)
            ):
                return None
        else:
            source = await self.copy_of(request) if is_migration else None
            if source is None:
                return None
        if len(self._transfers) >= REQUESTS_MAX or not await wait_until(self._host.settle, CALL_S):
            raise NotMoved("the device is too busy to start a session transfer")
        transfer = Loan(self._host, source, is_migration=is_migration)
        self._transfers[destination, transfer.opened.loan] = transfer
        self._host.spawn(self._close_when_idle(destination, transfer))
        return transfer.opened

    async def go_on(self, destination: str, request: Cut | Read) -> Frozen | Page:
        """Serve the cut request or a read request of an open transfer."""
        transfer = self._transfers.get((destination, request.loan))
        if transfer is None:
            raise NotMoved("the session transfer has timed out")
        try:
            if isinstance(request, Cut):
                return await transfer.cut(request)
            page = await transfer.read()
        except NotMoved:
            self._close(destination, transfer)
            raise
        if page.is_last:
            self._close(destination, transfer)
        return page

    async def _may_migrate(self, held: Held, address: str) -> bool:
        """Return whether a session that still has a connection may migrate to a client at this address."""
        session, output = held.session, held.session.output
        assert output is not None, "the caller has checked"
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

    async def _close_when_idle(self, destination: str, transfer: Loan) -> None:
        """Close a transfer once the destination has sent no request for TRANSFER_IDLE_S."""
        while not transfer.is_closed:
            await asyncio.sleep(RETRY_S)
            if time.monotonic() - transfer.used_s > LOAN_S:
                self._close(destination, transfer)

    def _close(self, destination: str, transfer: Loan) -> None:
        transfer.close()
        self._transfers.pop((destination, transfer.opened.loan), None)
