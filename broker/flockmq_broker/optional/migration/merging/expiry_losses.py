"""Withdraws the loss that a session's expiry has caused, if the session has continued on another device.

A device that is cut off cannot know whether an absent client has resumed its session elsewhere. So the session or its
replica expires there, and its backlog is named as lost. A higher epoch in the same lineage later shows that the client
has had these messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from flockmq_broker.optional.migration.limits import ENDED_MAX
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.host import MigrationHost
    from flockmq_broker.optional.migration.wire import DirectoryNotice, DirectoryRow


class _Expiry(Struct, array_like=True):
    """The stored record of one expired session."""

    name: str
    epoch: int
    """The epoch of the session's tombstone."""
    messages: int


class ExpiryLosses:
    """The last ENDED_MAX sessions and replicas that have expired on one device with a backlog."""

    def __init__(self, host: MigrationHost) -> None:
        self._host = host
        stored = sorted(host.take_stored("expired", _Expiry), key=lambda entry: entry[1].epoch)
        self._by_lineage: dict[str, _Expiry] = dict(stored)

    def add(self, name: str, row: DirectoryRow, messages: int) -> None:
        """Record that the session or replica with this row has expired, and how many messages were named as lost."""
        if messages:
            expiry = self._by_lineage[str(row.line)] = _Expiry(name, row.epoch + 1, messages)
            self._host.store("expired", str(row.line), expiry)
        if len(self._by_lineage) > ENDED_MAX:
            self._remove(next(iter(self._by_lineage)))

    def on_notice(self, notice: DirectoryNotice) -> None:
        """Withdraw the losses of the sessions that another device lists with a higher epoch."""
        for row in notice.sessions if self._by_lineage else ():
            expiry = self._by_lineage.get(str(row.line))
            if expiry is not None and row.epoch > expiry.epoch:
                self._remove(str(row.line))
                self._host.log.withdraw_loss(
                    CursorKind.CLIENT, expiry.name, LossCause.EXPIRED, expiry.messages
                )

    def _remove(self, lineage: str) -> None:
        del self._by_lineage[lineage]
        self._host.store("expired", lineage, None)
