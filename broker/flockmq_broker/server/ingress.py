"""The interface between the embedded broker and the node.

Decides: the calls in both directions. The node's publisher handles clients' requests (`Ingress`), and its links handle
neighbours' connections (`LinkIngress`). Assumes: one event loop; every call is synchronous. On failure: a call may
raise only `Refused`, `PublishForbidden` or `OperationPending`; any other exception is a defect.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from flockmq_broker.base.errors import InvalidOperation
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
from flockmq_broker.mesh.tables.write_barrier import WriteBarrier
from flockmq_broker.server.transport.padding import ConstantRatePacer
from flockmq_broker.storage.delivery_log.early_expiry import Correction

MessageSource = tuple[str, int, bool]
"""A message's origin, its hybrid clock, and whether it arrived by repair and so may be late."""


class TurnResult(NamedTuple):
    """The outcome of a turn of the node's event loop, which determines the acknowledgements that may be written."""

    committed: bool = True
    """Whether everything published so far is stored. If not, acknowledgements of QoS 1 and 2 wait until it is."""
    congested: bool = False
    """Whether the mesh is behind, so that publishers must wait for their acknowledgements."""
    turn: int = 0
    """The number of this turn; it never decreases."""
    durable: int = 0
    """The last turn whose publishes may be acknowledged."""
    problem: str = ""
    """The storage error, which is sent to flockmq's commands when they are disconnected; empty if storing works."""
    unfinished: bool = False
    """Whether a large local publish is still incomplete, so that later messages wait behind it."""
    barrier: WriteBarrier | None = None
    """Says which messages must wait, while a write is stalled."""


class Pipe(Protocol):
    """This device's end of a link to a neighbour, over any transport. CONTRIBUTING.md says how to add one."""

    ahead_bytes: int
    """The number of unsent bytes that the pipe buffers before the mesh holds back further frames: usually
    `LINK_AHEAD_BYTES`."""

    @property
    def unsent_bytes(self) -> int:
        """Written bytes that the kernel has not accepted yet; 0 on a closed pipe.

        Once this has exceeded `Limits.link_unsent_bytes_low`, the pipe calls `Links.request_flush` when it falls to
        half of that limit.
        """

    def send(self, frames: list[bytes]) -> None:
        """Write frames of at most 64 KiB each, without blocking. Each must arrive whole, as one QoS 0 PUBLISH does.

        Does nothing on a closed pipe, which `LinkIngress.link_detached` has reported.
        """

    def close(self) -> None:
        """Close the connection; `LinkIngress.link_detached` follows. Idempotent."""

    def use_constant_rate(self, pacer: ConstantRatePacer) -> bool:
        """Switch to constant-rate padding. Return False if that is impossible, as on a link through a hub."""


class KnownWills(Protocol):
    """The mesh's knowledge of published wills, and of the retained values that they replace."""

    @property
    def watched_topics(self) -> Counter[str]:
        """The topics for which `EmbeddedBroker.on_replaced` is called, with reference counts.

        That method is also called if another device's will replaces a value that this device has published.
        """

    def published(self, topic_hash: int) -> int:
        """Return the clock of a topic's retained value, or of its deletion; 0 if another device has published it."""

    def has(self, topic: str, payload: bytes, number: int) -> bool:
        """Return whether another device has published this will, and nothing has replaced it since."""


class Ingress(Protocol):
    """The node's interface for the broker's clients. `Publisher` implements it."""

    def client_publish(
        self,
        topic: str,
        payload: bytes,
        qos: int,
        *,
        retained: bool,
        properties: bytes = b"",
        will: int = 0,
        since_ns: int = 0,
    ) -> int:
        """Publish a client's message or will, after the broker has checked that it is allowed.

        Returns the clock with which the message reaches `EmbeddedBroker.route` later; 0 if it was routed at once.
        `properties` are the encoded MQTT 5 properties for subscribers. `will` is the id of a will, by which devices
        recognise duplicates. `since_ns` is the monotonic time since which the message has waited; 0 if it has not.

        Local sessions receive messages only through `EmbeddedBroker.route`. The acknowledgement of QoS 1 and 2 waits
        for `EmbeddedBroker.flush`.

        Raises:
            Refused: The node is full. The broker drops and counts a QoS 0 publish. At QoS 1 and 2 it stops reading from
                the client for a while and retries.
            PublishForbidden: No device would accept the message. `InvalidOperation` stands for an operation, and has
                been reported.
            OperationPending: The message, at QoS 1 or 2, is an operation that goes on in later turns. No will
                raises this.
        """

    def report_rejection(self, topic: str, payload: bytes, rejection: InvalidOperation) -> None:
        """Tell the device's clients and its status of an operation that the broker itself refuses."""

    def report_agent_end(self, heartbeat_topic: str) -> None:
        """Tell the device that the connection which has carried an agent's heartbeats has ended."""

    def report_client_end(self, client_id: str, *, has_failed: bool) -> None:
        """Tell the device that a client's connection has ended; see `Operations.on_client_end`."""

    def report_agent_subscriptions(self, heartbeat_topic: str, filters: list[str]) -> None:
        """Tell the device the topic filters of the connection that carries an agent's heartbeats."""

    def report_early_expiry(self, correction: Correction) -> None:
        """Tell the device's status of stored messages that may expire early, because the clock was ahead."""

    def review_interest(self) -> None:
        """Let a new subscription take effect in this turn, also on topics of which only samples have come so far."""

    def retained_matching(self, topic_filter: str) -> Iterable[tuple[str, bytes, int]]:
        """Return topic, payload and QoS of the retained messages that match a valid filter."""

    def retained_properties(self, topic: str) -> bytes:
        """Return the MQTT 5 properties of a retained message; empty if there are none."""

    def defer_initial(self, topic_filter: str, then: Callable[[bool], None]) -> bool:
        """Return whether a new subscription must wait for its initial value, because only a sample is known.

        If so, `then` is called within 0.75 s, with whether a newer message has come. If none has, the sample is
        the current value.
        """

    def is_leased(self, topic: str) -> bool:
        """Return whether a topic's initial value comes from a lease, so that no subscriber may store it."""

    def leased_topics(self) -> Iterable[str]:
        """Return the topics for which `is_leased` is true."""

    def is_exclusive(self, topic: str) -> bool:
        """Return whether only a command may reach a topic's subscribers. Commands are never stored for sessions."""

    @property
    def known_wills(self) -> KnownWills:
        """The mesh's knowledge of published wills."""

    def retained_entry(self, topic: str) -> RetainedEntry | None:
        """Return a topic's retained value or its tombstone; None if there is neither."""

    def retained_count(self) -> int:
        """Return the number of retained messages."""

    def clock(self) -> int:
        """Return the hybrid clock, which orders the messages of all devices."""

    def has_neighbours(self) -> bool:
        """Return whether any link is up, in which case clients must leave it a fraction of the event loop."""

    def request_flush(self) -> None:
        """Schedule one `EmbeddedBroker.flush` at the end of this turn, however often this is called."""


class LinkIngress(Protocol):
    """The node's interface for accepted links. `Links` implements it."""

    def link_attached(self, peer: str, pipe: Pipe) -> None:
        """Add a link that a neighbour has dialled. The pipe accepts frames at once."""

    def link_frame(self, peer: str, pipe: Pipe, frame: bytes) -> None:
        """Handle one frame from a neighbour."""

    def link_detached(self, peer: str, pipe: Pipe) -> None:
        """Remove a pipe that has closed, on either side; called once per attached pipe."""

    def send_wills(self, peer: str, message: bytes) -> bool:
        """Send a neighbour a message about wills. Return False if its end of the link is not up yet."""

    def receive_wills(self, callback: Callable[[str, bytes], None]) -> None:
        """Call back with the neighbour and each of its messages about wills."""

    def boot_of(self, peer: str) -> int:
        """Return a neighbour's boot number, which identifies its process; 0 if it is unknown."""
