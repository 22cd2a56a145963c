"""Source side of session transfers: serves devices that fetch a session or its replica from this device.

Decides: only migratable sessions are transferred, and only under their own name and roles. A migrating client gets its
session even if that still has a connection here, which it has probably abandoned (`merging/conflicts.py`).
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.optional.migration.host import MigrationError, wait_until
from flockmq_broker.optional.migration.limits import (
    CALL_S,
    DRAIN_S,
    HAND_OVER_S,
    REQUESTS_MAX,
    RETRY_S,
    TRANSFER_IDLE_S,
)
from flockmq_broker.optional.migration.transfer.outgoing import SessionTransfer
from flockmq_broker.optional.migration.wire import CutRequest

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.merging.conflicts import ConflictResolver
    from flockmq_broker.optional.migration.owned_session import OwnedSession
    from flockmq_broker.optional.migration.owner import SessionOwner
    from flockmq_broker.optional.migration.replication.replica import SessionReplica
    from flockmq_broker.optional.migration.replication.replica_holder import ReplicaHolder
    from flockmq_broker.optional.migration.wire import (
        BacklogPage,
        CutResponse,
        OpenRequest,
        OpenResponse,
        ReadRequest,
        ReleaseRequest,
    )


class TransferSource:
    """The outgoing session transfers of one device."""

    def __init__(
        self,
        host: MigrationHost,
        holder: SessionOwner,
        replica_holder: ReplicaHolder,
        conflicts: ConflictResolver,
    ) -> None:
        self._host, self._owner, self._replica_holder = host, holder, replica_holder
        self._conflicts = conflicts
        self._transfers: dict[tuple[str, int], SessionTransfer] = {}

    def has(self, line: int) -> bool:
        """Return whether a session or its replica can be fetched from this device.

        While the device shuts down, its own sessions must be fetched from the replica holder instead.
        """
        self._replica_holder.expire()
        is_owned = line in self._owner.lineages and not self._owner.is_leaving
        return (
            is_owned
            or line in self._replica_holder.replicas
            or line in self._replica_holder.fetching
        )

    async def replica_for(self, request: OpenRequest) -> SessionReplica | None:
        """Return the replica for a request, after waiting for a fresher one that its owner is handing over."""
        replica_holder, line = self._replica_holder, request.line
        replica = replica_holder.replicas.get(line)
        await wait_until(
            lambda: (
                line not in replica_holder.fetching
                or (replica is not None and replica.record.holder not in self._host.linked)
            ),
            HAND_OVER_S,
        )
        replica_holder.note_gaps()
        replica_holder.expire()
        replica = replica_holder.replicas.get(line)
        if replica is None or (replica.record.name, replica.record.key) != (
            request.name,
            request.key,
        ):
            return None
        return replica

    async def open(self, destination: str, request: OpenRequest) -> OpenResponse | None:
        """Start a transfer. Return None if the session is not here, or another client is using it."""
        is_for_replica = request.address is None and request.merge is None
        source: OwnedSession | SessionReplica | None
        if (source := self._owner.lineages.get(request.line)) is not None:
            if (source.session.client_id, source.name.key) != (request.name, request.key):
                return None
            if not is_for_replica:
                await self._drain(source)
            terms = request.merge
            if terms is not None and not self._conflicts.allows_merge(source, destination, terms):
                return None
        else:
            source = None if is_for_replica else await self.replica_for(request)
            if source is None:
                return None
        if len(self._transfers) >= REQUESTS_MAX or not await wait_until(self._host.settle, CALL_S):
            raise MigrationError("the device is too busy to start a session transfer")
        transfer = SessionTransfer(self._host, source, destination, request)
        self._transfers[destination, transfer.opened.loan] = transfer
        self._host.spawn(self._close_when_idle(destination, transfer))
        return transfer.opened

    async def continue_transfer(
        self, destination: str, request: CutRequest | ReadRequest
    ) -> CutResponse | BacklogPage:
        """Serve the cut request or a read request of an open transfer."""
        transfer = self._transfers.get((destination, request.loan))
        if transfer is None:
            raise MigrationError("the session transfer has timed out")
        try:
            if isinstance(request, CutRequest):
                return await transfer.cut(request)
            page = await transfer.read()
        except MigrationError:
            self._close(destination, transfer)
            raise
        if page.is_last:
            self._close(destination, transfer)
        return page

    def release(self, request: ReleaseRequest) -> bool:
        """Drop a session or replica that was merged into another session. Return False if it has changed since."""
        if request.holder == self._host.device and (
            owned := self._owner.lineages.get(request.line)
        ):
            return self._conflicts.release(owned, request.revision)
        replica = self._replica_holder.replicas.get(request.line)
        if replica is not None and replica.record.holder == request.holder:
            self._replica_holder.remove(replica)
        return True

    async def _drain(self, owned: OwnedSession) -> None:
        """Handle what a client has sent before it closed its connection."""
        if (output := owned.session.output) is not None:
            with suppress(TimeoutError):
                async with time_limit(DRAIN_S):
                    await output.finish()

    async def _close_when_idle(self, destination: str, transfer: SessionTransfer) -> None:
        """Close a transfer once the destination has sent no request for TRANSFER_IDLE_S."""
        while not transfer.is_closed:
            await asyncio.sleep(RETRY_S)
            if time.monotonic() - transfer.used_s > TRANSFER_IDLE_S:
                self._close(destination, transfer)

    def _close(self, destination: str, transfer: SessionTransfer) -> None:
        transfer.close()
        self._transfers.pop((destination, transfer.opened.loan), None)
