"""Replies to one client: acknowledgements of its publishes, and the answers to its other packets.

Decides: when a reply may be sent. The acknowledgement of a publish waits until the publish is committed and durable,
and while a subscriber lags (`WriteScheduler.lagging`). In a persistent session, other replies also wait until their
turn is committed and durable, since they confirm a change that must survive.

Assumes: `end_turn` is called once per turn in which something was added. On failure: `hold_back` keeps the replies of
turns that could not be stored. The node stores these turns as soon as it can, and the client then gets its replies.
"""

from collections import deque
from collections.abc import Iterable

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mqtt.packets import PUBCOMP, PUBREC, encode_ack
from flockmq_broker.storage.store.session_journal import SessionJournal


class ReplyQueue:
    """The replies of one session. Without a `journal` the session ends with its connection."""

    def __init__(self, client_id: str, journal: SessionJournal | None) -> None:
        self._client_id = client_id
        self._journal = journal
        self.incoming: set[int] = set()  # QoS 2 packet ids that the client has not released
        self._inherited: frozenset[int] = frozenset()  # see `free_if_inherited`
        self.rejected: dict[int, str] = {}  # reasons by QoS 2 packet id: see `note_rejected`
        self.ready: list[bytes] = []  # for the next write
        self.is_waiting = False  # whether any of the following queues has entries
        self._uncommitted_acks: list[bytes] = []  # PUBACK and PUBREC
        self._uncommitted_replies: list[bytes] = []  # other packets
        # Committed acknowledgements and replies that are not yet durable, by turn.
        self._unsynced: deque[tuple[int, list[bytes], list[bytes]]] = deque()
        self.held_back: list[bytes] = []  # durable acknowledgements, while a subscriber lags

    @property
    def awaits_sync(self) -> bool:
        """Whether replies wait until their turn is stored and durable."""
        return bool(self._unsynced or self._uncommitted_acks or self._uncommitted_replies)

    def reply(self, packet: bytes) -> None:
        """Send a packet with the next write."""
        self.ready.append(packet)

    def reply_when_durable(self, packet: bytes) -> None:
        """Send a packet with the next write, or in a persistent session once the change that it confirms is durable."""
        if self._journal is None:
            self.ready.append(packet)
        else:
            self._journal.binding = True
            self._uncommitted_replies.append(packet)
            self.is_waiting = True

    def acknowledge(self, packet_type: int, packet_id: int) -> None:
        """Acknowledge a PUBLISH with PUBACK or PUBREC once it is durable."""
        self._uncommitted_acks.append(encode_ack(packet_type, packet_id))
        self.is_waiting = True
        if packet_type == PUBREC and packet_id not in self.incoming:
            self.rejected.pop(packet_id, None)
            self.incoming.add(packet_id)
            if self._journal is not None:
                self._journal.binding = True
                self._journal.record("take", self._client_id, packet_id)

    def reject(self, packet: bytes) -> None:
        """Answer an MQTT 5 client's PUBLISH with a PUBACK or PUBREC of failure. At QoS 2 this frees the packet id."""
        self._uncommitted_acks.append(packet)
        self.is_waiting = True

    def note_rejected(self, packet_id: int, reason: str, count_max: int) -> None:
        """Remember why a QoS 2 message was rejected, until its id is used again or `count_max` others have followed.

        paho ignores a failed PUBREC, sends PUBREL, and reports the code of the PUBCOMP, which must then fail too. Other
        unknown ids get a success, since a client also repeats the PUBREL of an accepted message after a reconnect.
        """
        store_newest(self.rejected, packet_id, reason, count_max)

    def release(self, packet_id: int) -> None:
        """Release a QoS 2 packet id after PUBREL, and answer with PUBCOMP."""
        self._forget(packet_id)
        self.reply_when_durable(encode_ack(PUBCOMP, packet_id))

    def inherit(self, packet_ids: Iterable[int]) -> None:
        """Add the unreleased QoS 2 ids of another session of the client. All ids may then be outdated."""
        for packet_id in set(packet_ids) - self.incoming:
            self.rejected.pop(packet_id, None)
            self.incoming.add(packet_id)
            if self._journal is not None:
                self._journal.record("take", self._client_id, packet_id)
        self._inherited = frozenset(self.incoming)

    def free_if_inherited(self, packet_id: int, *, is_resent: bool) -> None:
        """Free a QoS 2 packet id that may be outdated or another client's, unless its PUBLISH is resent."""
        if packet_id in self._inherited:
            self._inherited -= {packet_id}
            if not is_resent:
                self._forget(packet_id)

    def _forget(self, packet_id: int) -> None:
        if packet_id in self.incoming:
            self.incoming.remove(packet_id)
            if self._journal is not None:
                self._journal.record("release", self._client_id, packet_id)

    def hold_back(self) -> bool:
        """Defer all replies that are not yet durable to the next turn that is stored, after a failed commit.

        Returns False if there are no such replies.
        """
        for _, acknowledgements, replies in reversed(self._unsynced):
            self._uncommitted_acks[:0] = acknowledgements
            self._uncommitted_replies[:0] = replies
        self._unsynced.clear()
        return self.awaits_sync

    def end_turn(self, turn: int, durable: int, *, acknowledge: bool) -> None:
        """Release replies, now that this turn is committed, and turns up to `durable` are on the disk."""
        if self._uncommitted_acks or self._uncommitted_replies:
            self._unsynced.append((turn, self._uncommitted_acks, self._uncommitted_replies))
            self._uncommitted_acks, self._uncommitted_replies = [], []
        self.end_sync(durable, acknowledge=acknowledge)

    def end_sync(self, durable: int, *, acknowledge: bool) -> None:
        """Release replies of committed turns, now that turns up to `durable` are on the disk."""
        while self._unsynced and self._unsynced[0][0] <= durable:
            _, acknowledgements, replies = self._unsynced.popleft()
            self.held_back += acknowledgements
            self.ready += replies
        if acknowledge:
            self.ready += self.held_back
            self.held_back.clear()
        self.is_waiting = bool(
            self._unsynced or self.held_back or self._uncommitted_acks or self._uncommitted_replies
        )

    def clear(self) -> None:
        """Drop all replies, since their connection is gone."""
        self._uncommitted_acks.clear()
        self._uncommitted_replies.clear()
        self._unsynced.clear()
        self.held_back.clear()
        self.ready.clear()
