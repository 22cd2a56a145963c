"""Coalesces the session changes in a journal, so that few of them have to be written to the database.

Most changes become obsolete: a message that was queued and acknowledged since the last checkpoint needs no row at all,
which reduces wear of the disk. Changes must come in the order in which they happened.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.storage.delivery_log.store_interface import LogChanges
from flockmq_broker.storage.store.session_journal import SessionChanges

if TYPE_CHECKING:
    from flockmq_broker.storage.store.session_journal import Change


class _PendingSession:
    """The net changes of one session."""

    def __init__(self, *, replaces: bool) -> None:
        self.replaces = replaces
        """Whether to delete the session's existing rows first."""
        self.settings: dict[object, Change] = {}
        """The last change of each setting: the session itself, a filter, or an incoming packet id."""
        self.messages: dict[object, Change] = {}
        """By serial: the `queue` changes of messages that are not in the database."""
        self.steps: dict[tuple[str, object], Change] = {}
        """What has happened to messages that already have a row in the database, such as their acknowledgement. The key
        is the kind of change and the message's serial number in the journal, so only the last of each kind is
        written."""

    def changes(self, client_id: str) -> list[Change]:
        """Return the changes in the order in which the database must apply them.

        A message that is stored again is deleted first: see `SessionJournal.replace`.
        """
        first: list[Change] = [("forget", (client_id,))] if self.replaces else []
        return [*first, *self.settings.values(), *self.steps.values(), *self.messages.values()]


class PendingSessions:
    """The coalesced session changes of many turns."""

    def __init__(self) -> None:
        self.log = LogChanges()
        """The changes of the delivery log."""
        self._whole = False
        self._sessions: dict[str, _PendingSession] = {}

    def merge(self, newer: SessionChanges) -> None:
        """Add the changes of a later turn."""
        if newer.log is not None:
            self.log.merge(newer.log)
        if newer.whole:
            self._whole = True
            self._sessions.clear()
        for change in newer.changes:
            verb, (client_id, *rest) = change
            assert isinstance(client_id, str), "each change begins with the session's name"
            pending = self._sessions.get(client_id)
            if pending is None:
                pending = self._sessions[client_id] = _PendingSession(replaces=False)
            self._merge_one(pending, change, verb, client_id, rest)

    def changes(self) -> SessionChanges:
        """Return the net changes, for the database or for `merge`."""
        changes = [
            change
            for client_id, pending in self._sessions.items()
            for change in pending.changes(client_id)
        ]
        return SessionChanges(self._whole, binding=False, changes=changes)

    def _merge_one(
        self,
        pending: _PendingSession,
        change: Change,
        verb: str,
        client_id: str,
        rest: list[object],
    ) -> None:
        match verb:
            case "forget":
                self._sessions[client_id] = _PendingSession(replaces=True)
            case "open" | "replaying" | "expires":
                pending.settings[verb] = change
            case "subscribe" | "unsubscribe":
                pending.settings["filter", rest[0]] = change
            case "take" | "release":
                pending.settings["id", rest[0]] = change
            case "queue":
                pending.messages[rest[0]] = change
            case "sent" | "received" | "done":
                _merge_step(pending, change, verb, client_id, rest)
            case _:
                raise ValueError(verb)


def _merge_step(
    pending: _PendingSession, change: Change, verb: str, client_id: str, rest: list[object]
) -> None:
    """Merge a change of a message that was queued before."""
    serial = rest[0]
    queued = pending.messages.get(serial)
    if queued is None:
        if verb == "done":
            pending.steps.pop(("sent", serial), None)
            pending.steps.pop(("received", serial), None)
        pending.steps[verb, serial] = change
    elif verb == "done":
        del pending.messages[serial]
    else:
        _, (_, _, packet_id, sent, flags, topic_field, payload) = queued
        if verb == "sent":
            packet_id, sent = rest[1:]
        else:
            flags, topic_field, payload = 0, b"", b""
        values = (client_id, serial, packet_id, sent, flags, topic_field, payload)
        pending.messages[serial] = ("queue", values)
