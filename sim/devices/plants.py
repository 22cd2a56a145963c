"""Known bugs that can be injected into whole devices. For each check there is one that it must find."""

from __future__ import annotations

from typing import Any, Final

from flockmq_broker.base.files.journal import Journal
from flockmq_broker.optional.migration.coordinator import SessionMigration
from flockmq_broker.optional.migration.merging.history import SessionHistory
from flockmq_broker.optional.migration.merging.selection import MergeSelection
from flockmq_broker.server.clients.queues.in_flight import InFlightWindow
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.shared_subscriptions.registry import SharedSubscriptions
from flockmq_broker.server.clients.wills.registry import Wills
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.storage.delivery_log.retention import LogCompactor
from flockmq_broker.storage.store.commits import Commits
from sim.faults.plants import PlantedBug, returns

__all__ = ["PLANTS"]


def _raises(_: Any) -> Any:
    async def bug(_: LogCompactor) -> None:
        raise KeyError("a segment")

    return bug


def _forgets_some(original: Any) -> Any:
    def bug(self: InFlightWindow, packet_type: int, packet_id: int) -> None:
        if packet_id % 5:
            original(self, packet_type, packet_id)

    return bug


def _skips_empty(original: Any) -> Any:
    def bug(self: Session, flags: int, topic_field: bytes, payload: bytes, *rest: Any) -> None:
        if payload.strip(b"\0"):
            original(self, flags, topic_field, payload, *rest)

    return bug


def _names_a_loss(original: Any) -> Any:
    def bug(self: Router, session: Session, output: object) -> None:
        self.log.lose(CursorKind.CLIENT, session.client_id, 1, (0, 0), LossCause.EXPIRED)
        original(self, session, output)

    return bug


PLANTS: Final = {
    "dead-task": PlantedBug(
        "the task that compacts the delivery log raises an exception",
        "none", LogCompactor, "keep", _raises,
    ),
    "endless-sync": PlantedBug(
        "the end of a sync is not noticed, so nothing is acknowledged",
        "none", Commits, "_on_sync_end", returns(None),
    ),
    "no-sync": PlantedBug(
        "publishes are acknowledged although the journal is not synced",
        "split,power", Journal, "sync", returns(0), seed=22,
    ),
    "forgotten-acknowledgement": PlantedBug(
        "a message stays in flight although its client has acknowledged it",
        "none", InFlightWindow, "acknowledge", _forgets_some,
    ),
    "deletion-not-delivered": PlantedBug(
        "subscribers are not sent the deletion of a retained value",
        "none", Session, "deliver_qos12", _skips_empty,
    ),
    "deaf-migration": PlantedBug(
        "devices ignore what others say about sessions",
        "split", SessionMigration, "on_message", returns(None),
    ),
    "deaf-work-queue": PlantedBug(
        "devices ignore what others say about shared subscriptions",
        "none", SharedSubscriptions, "on_notice", returns(None),
    ),
    "merge-takes-all": PlantedBug(
        "a merge takes every message of the other session",
        "split", MergeSelection, "takes", returns(value=True),
    ),
    "merge-takes-none": PlantedBug(
        "a merge takes no message that has a stamp",
        "split,kill", MergeSelection, "_is_needed", returns(None),
    ),
    "merge-forgets-acknowledgements": PlantedBug(
        "a merge forgets what the client has acknowledged in the other session",
        "split", SessionHistory, "add_acknowledged", returns(None),
    ),
    "no-wills": PlantedBug(
        "the will of a lost client is not published",
        "none", Wills, "client_lost", returns(None),
    ),
    "will-after-disconnect": PlantedBug(
        "a client that has sent DISCONNECT counts as lost",
        "none", Wills, "discard", lambda _: Wills.publish_now,
    ),
    "false-loss": PlantedBug(
        "each end of a connection is named as a loss",
        "none", Router, "release_session", _names_a_loss,
    ),
}  # fmt: skip
