"""The session journal: after any steps, what was stored restores the sessions."""

from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import NEVER_S, ConnectOptions
from flockmq_broker.mqtt.properties import CONTENT_TYPE, MESSAGE_EXPIRY, encode_properties
from flockmq_broker.server.clients.queues.queued_message import convert_frame
from flockmq_broker.server.clients.routing import persistence, subscriptions
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.transport.time_slices import TimeSlices
from flockmq_broker.storage.store.session_changes import PendingSessions
from flockmq_broker.storage.store.tables.sessions import SessionTable
from tests.broker.server.clients.harness import Nowhere
from tests.support.databases import memory_database

LIMITS = Limits(
    inflight_messages_max=5,
    sessions_max=3,
    unsent_bytes_high=300,
)
TEXT = encode_properties([(CONTENT_TYPE, "text")])[1:]
LASTS = encode_properties([(MESSAGE_EXPIRY, 0xFFFFFFFF)])[1:]
NAMES = ("a", "b", "c", "d")


def frames(window):
    """Return the messages in flight in order, as MQTT 3.1.1, whatever the version of the client."""
    return [
        (packet_id, convert_frame(frame, mqtt5=False) if frame and window.mqtt5 else frame)
        for packet_id, frame in window._frames.items()
    ]


def described(router):
    """Return all persistent sessions, without serials and times of sending."""
    found = {}
    for name, session in router.sessions.items():
        if not session.clean:
            found[name] = (
                session.subscriptions,
                session.replies.incoming,
                session.replaying,
                frames(session.window),
                [(flags & 31, *rest[:2]) for flags, *rest in session.queue.messages],
            )
    return found


class World:
    """A router and its stored sessions, with random steps."""

    def __init__(self, seed) -> None:
        self.random = Random(seed)
        self.node = Nowhere()
        self.database = memory_database()
        self.database.executescript(SessionTable.SCHEMA)
        self.router = Router(self.node, "self", LIMITS)
        self.pending = PendingSessions()

    def step(self) -> None:
        router, random = self.router, self.random
        name = random.choice(NAMES)
        session = router.sessions.get(name)
        if session is None or session.output is None:
            if random.random() < 0.3:
                options = ConnectOptions(NEVER_S, random.randrange(1, 9), random.choice([25, 200]))
                clean, version5 = random.random() < 0.2, random.random() < 0.5
                options = options if version5 else None
                router.open_session(name, self.node, clean=clean, options=options)
        else:
            self.act(session)
        for _ in range(random.randrange(4)):
            topic, payload = random.choice(["t", "u/x", "r/1"]), b"%d" % random.randrange(99)
            router.route(topic, payload, 2, properties=random.choice([b"", TEXT, LASTS]))

    def act(self, session) -> None:
        router, random = self.router, self.random
        packet_id = random.randrange(1, 12)
        steps = [
            lambda: subscriptions.subscribe(
                router, session, random.choice(["t", "u/+", "r/#"]), packet_id % 3
            ),
            lambda: subscriptions.unsubscribe(router, session, random.choice(["t", "u/+", "r/#"])),
            lambda: session.on_acknowledgement(packets.PUBACK, packet_id),
            lambda: session.on_acknowledgement(packets.PUBREC, packet_id),
            lambda: session.on_acknowledgement(packets.PUBCOMP, packet_id),
            lambda: session.replies.acknowledge(packets.PUBREC, packet_id),
            lambda: session.replies.release(packet_id),
            lambda: router.release_session(session, self.node),
            lambda: session.set_congested(congested=packet_id % 2 == 0),
        ]
        random.choice(steps)()
        router.writes.touch(session)

    def flush(self) -> None:
        router = self.router
        committed = self.random.random() < 0.9
        router.writes.prepare()
        changes = router.journal.take(partial(persistence.describe_all, router))
        if committed and changes is not None:
            self.pending.merge(changes)
            if self.random.random() < 0.3:
                self.fold()
        if not committed:
            router.journal.on_store_failed()
        router.writes.flush(TurnResult(committed))
        if committed:
            assert (
                router.journal.take(partial(persistence.describe_all, router)) is None
            )  # writing changes nothing
            self.compare()

    def fold(self) -> None:
        again = PendingSessions()  # as after a fold that failed
        again.merge(self.pending.changes())
        SessionTable().write(self.database, again.changes())
        self.pending = PendingSessions()

    def restored(self) -> Router:
        self.fold()
        again = Router(self.node, "self", LIMITS)
        persistence.restore(again, SessionTable().load(self.database))
        return again

    def compare(self) -> None:
        if self.random.random() < 0.5:
            return
        again = self.restored()
        assert described(again) == described(self.router)
        assert again.trie.count == sum(
            len(session.subscriptions) for session in again.sessions.values()
        )
        if self.random.random() < 0.05:
            self.router = again


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_stored_changes_restore_every_session(seed, monkeypatch) -> None:
    # It asks the event loop, and there is none.
    monkeypatch.setattr(TimeSlices, "is_over", lambda _: False)
    # By its clock it chooses the session that must go, so the steps would differ from run to run.
    clock = SimpleNamespace(monotonic_ns=count(1).__next__, time=lambda: 1.0)
    monkeypatch.setattr("flockmq_broker.server.clients.sessions.session_expiry.time", clock)
    world = World(seed)
    seen = 0
    for _ in range(800):
        world.step()
        if world.random.random() < 0.5:
            world.flush()
        seen += len(described(world.router))
    world.database.close()
    assert seen > 800


def test_messages_in_flight_keep_their_order_over_several_restarts(monkeypatch) -> None:
    monkeypatch.setattr(TimeSlices, "is_over", lambda _: False)
    world = World(0)
    monkeypatch.setattr(world.random, "random", lambda: 0.5)  # every commit succeeds
    options = ConnectOptions(NEVER_S, 2)
    session, _ = world.router.open_session("a", world.node, clean=False, options=options)
    subscriptions.subscribe(world.router, session, "t", 1)
    world.router.release_session(session, world.node)
    for number in range(3):
        world.router.route("t", b"%d" % number, 1)
    for acknowledged in (0, 1):  # the third message is sent after the first restart
        session, _ = world.router.open_session("a", world.node, clean=False, options=options)
        session.on_acknowledgement(packets.PUBACK, acknowledged)
        world.flush()
        world.router = world.restored()
    window = world.router.sessions["a"].window
    world.database.close()
    assert [packet_id for packet_id, _ in frames(window)] == [2, 3]


def test_subscribing_again_stores_nothing() -> None:
    router = Router(Nowhere(), "self", LIMITS)
    session, _ = router.open_session("a", Nowhere(), clean=False)
    stored = []
    for qos in (1, 1, 0, 0):
        subscriptions.subscribe(router, session, "t", qos)
        changes = router.journal.take(list)
        stored.append(changes is not None and ("subscribe", ("a", "t", qos)) in changes.changes)
    assert stored == [True, False, True, False]
