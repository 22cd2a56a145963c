"""In which order a turn does its work, when receivers run, and what is left for the next turn."""

import asyncio
import itertools
import os
import time
import tracemalloc
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import DuplicateName, RestoredState, UndeliveredMessage
from flockmq_broker.mesh.limits import CREDIT_BYTES, MESSAGE_BYTES_MAX
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire.control import Hello, encode_control
from flockmq_broker.mesh.wire.frame import encode_credit, encode_frame
from flockmq_broker.mesh.wire.releases import RELEASE
from flockmq_broker.mesh.wire.traffic_classes import timely_lifetime_ms
from flockmq_broker.node.problems import NodeProblems
from flockmq_broker.node.publisher import Publisher
from flockmq_broker.node.steps import Steps
from flockmq_broker.node.tick import Tick
from flockmq_broker.node.triage import Triage
from flockmq_broker.node.turn import FEW_MESSAGES, Turn
from flockmq_broker.node.turn_schedule import TURNS_MIN, TurnSchedule
from flockmq_broker.server.limits import LINK_AHEAD_BYTES
from flockmq_broker.server.links.fault_switch import FaultSwitch
from flockmq_broker.server.links.manager import Links
from tests.broker.node.deliveries import event
from tests.broker.node.virtual import run


class Pipe:
    """A link whose socket accepts everything at once, so that it never reports that there is room again."""

    unsent_bytes = 0
    ahead_bytes = LINK_AHEAD_BYTES

    def __init__(self):
        self.turns = [0]

    def send(self, frames):
        self.turns[-1] += sum(map(len, frames))


def turn_of(mesh, pipe, broker=None, commit=lambda *_, **__: True):
    schedule = TurnSchedule()
    links = Links("a", mesh, FaultSwitch(), Random(1), None, schedule.request, schedule.request)
    links._links["h"] = SimpleNamespace(pipe=pipe, transport=None, deflater=None)
    commits = SimpleNamespace(
        commit=commit,
        turn=1,
        acknowledged=1,
        problem="",
        is_unsafe=False,
        unfinished_turn=0,
        is_stalled=False,
        uses_thread=True,
    )
    steps = Steps("a", schedule)
    publisher = Publisher(
        "a", mesh, NodeProblems("a"), None, (), steps,
        request_flush=schedule.request, request_send=schedule.request, request_sync=schedule.request,
    )  # fmt: skip
    broker = broker or Mock()
    publisher.serve(broker)
    parts = "a", mesh, links, broker, publisher, commits, schedule
    return Turn(*parts, Triage("a", mesh, schedule, Tick(), steps), Mock(), Mock(), ())


@pytest.mark.virtual_time
async def test_remaining_frames_are_sent_in_the_next_turn():
    pipe, now_ns = Pipe(), time.monotonic_ns()
    mesh = Mesh("a", Random(1), now_ns=now_ns, wall_ms=1_700_000_000_000)
    mesh.link_up("h", now_ns)
    mesh.receive(
        "h", encode_frame([encode_control(Hello(1, "h", 1, 0, 1, True, release=RELEASE))]), now_ns
    )
    mesh.receive("h", encode_frame([encode_credit(CREDIT_BYTES)]), now_ns)
    mesh.neighbours.disable_window("h")
    turn = turn_of(mesh, pipe)
    for topic in ("left", "right"):
        mesh.publish(topic, Random(1).randbytes(MESSAGE_BYTES_MAX), now_ns)
    turn._schedule.request()
    for _ in range(20):
        await asyncio.sleep(0)
        pipe.turns.append(0)
    turn.close()
    turns = pipe.turns
    assert sum(turns) > 2 * MESSAGE_BYTES_MAX
    assert max(turns) < 2 * LINK_AHEAD_BYTES, "other links must get their turn in between"


class Clients(Mock):
    """The broker. With `answers`, each turn sends its clients a message."""

    answers = False
    site = ""

    def __init__(self, **options):
        super().__init__(**options)
        self.counters = SimpleNamespace(messages_out=0)

    def flush(self, _):
        self.counters.messages_out += self.answers


def order(monkeypatch, published=(1,), *, neighbour=False, answers=False, early=0):
    """Return what happens in the last turn of several, with so many messages each."""
    happened = []
    monkeypatch.setattr(os, "sched_yield", lambda: happened.append("others run"))

    class NotedPipe(Pipe):
        def send(self, frames):
            happened.append("sent")

    async def scenario():
        now_ns = time.monotonic_ns()
        mesh = Mesh("a", Random(1), now_ns=now_ns, wall_ms=1_700_000_000_000)
        if neighbour:
            mesh.link_up("h", now_ns)
            mesh.receive(
                "h",
                encode_frame([encode_control(Hello(1, "h", 1, 0, 1, True, release=RELEASE))]),
                now_ns,
            )
            mesh.receive("h", encode_frame([encode_credit(CREDIT_BYTES)]), now_ns)
        clients = Clients()
        turn = turn_of(mesh, NotedPipe(), clients)
        turn.subscribe(lambda _: happened.append("delivered here"))
        for count in published:
            happened.clear()
            for _ in range(count):
                mesh.publish("left", b"1", now_ns)
            clients.answers = answers
            clients.counters.messages_out += early
            turn.flush()
        turn.close()

    run(scenario())
    return happened


def test_device_yields_the_cpu_to_receivers_before_it_delivers_locally(monkeypatch):
    assert order(monkeypatch, neighbour=True) == ["sent", "others run", "delivered here"]
    assert order(monkeypatch, answers=True) == ["others run", "delivered here"]
    before_the_end = order(monkeypatch, neighbour=True, early=1)
    assert before_the_end == ["others run", "sent", "others run", "delivered here"]


def test_cpu_is_not_yielded_if_nothing_was_sent_or_a_turn_has_many_messages(monkeypatch):
    assert order(monkeypatch) == ["delivered here"]
    crowded = order(monkeypatch, (FEW_MESSAGES + 1, 1), neighbour=True, answers=True, early=1)
    assert crowded == ["sent", "delivered here"]


def test_cpu_time_of_other_programs_causes_no_batching_pauses(monkeypatch):
    """While others run, this device's clock goes on, but not its processor time."""

    async def pauses(used_ns):
        elapsed, used = itertools.count(0, 1_000_000), itertools.count(0, used_ns)
        monkeypatch.setattr(time, "monotonic_ns", lambda: next(elapsed))
        monkeypatch.setattr(time, "thread_time_ns", lambda: next(used))
        mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000)
        turn = turn_of(mesh, Pipe())
        for _ in range(TURNS_MIN):
            turn.flush()
        turn.close()
        return turn._schedule.pauses

    assert not run(pauses(1_000))
    assert run(pauses(1_000_000))


@pytest.mark.virtual_time
async def test_subscriber_with_prefixes_gets_only_its_topics():
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000)
    turn, some, everything = turn_of(mesh, Pipe(), Clients()), [], []
    turn.subscribe(lambda batch: some.append([each.topic for each in batch]), ("a/", "b/"))
    for number, topics in enumerate((["c/1"], ["c/2", "b/1", "a/1"], ["c/3"], ["c/4", "a/2"])):
        if number == 2:
            turn.subscribe(lambda batch: everything.extend(each.topic for each in batch))
        for topic in topics:
            mesh.publish(topic, b"1", 0)
        turn.flush()
    turn.close()
    assert (some, everything) == ([["b/1", "a/1"], ["a/2"]], ["c/3", "c/4", "a/2"])


@pytest.mark.virtual_time
async def test_failed_sync_is_reported_to_clients_in_a_turn_with_two_commits():
    async def result():
        mesh = Mesh("a", Random(1), now_ns=time.monotonic_ns(), wall_ms=1_700_000_000_000)
        mesh.raise_incarnation_above(mesh.incarnation)
        broker, commit = Mock(), Mock(side_effect=[False, True])
        turn = turn_of(mesh, Pipe(), broker, commit)
        turn.flush()
        turn.close()
        assert commit.call_count == 2
        return broker.flush.call_args.args[0]

    assert not (await result()).committed


def restored_state(bundles, messages):
    """Return what a store restores for a device whose messages no neighbour has."""
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000)
    for number in range(bundles):
        for message in range(messages):
            mesh.publish(f"plant/{message}", b"%d" % number, 0, Policy(qos=1))
        mesh.finish_bundles(0)
    return RestoredState(2, own=mesh.take_changes().own, first_boot=False)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_boot_does_not_decode_all_stored_bundles_at_once():
    now_ns = time.monotonic_ns()
    mesh = Mesh("a", Random(1), now_ns=now_ns, wall_ms=1, restored=restored_state(40, 500))
    turn, received = turn_of(mesh, Pipe()), []
    turn.subscribe(lambda batch: received.append((len(batch), tracemalloc.get_traced_memory()[0])))
    tracemalloc.start()
    turn._schedule.request()
    while len(received) < 40:
        await asyncio.sleep(0)
    turn.close()
    tracemalloc.stop()
    assert {count for count, _ in received} == {500}
    assert max(used_bytes for _, used_bytes in received) < 2_000_000, (
        "all bundles decoded take 5 MB"
    )


def alone():
    mesh = Mesh("a", Random(1), now_ns=time.monotonic_ns(), wall_ms=1_700_000_000_000)
    return mesh, turn_of(mesh, Pipe(), Clients())


@pytest.mark.virtual_time
@pytest.mark.parametrize("end", ["caught up", "stop"])
async def test_publisher_waits_until_the_neighbour_has_caught_up_or_the_node_stops(
    monkeypatch, end
):
    mesh, turn = alone()
    monkeypatch.setattr(type(mesh._backlog), "measure", lambda _: True)
    turn.flush()
    waiting = asyncio.create_task(turn.wait_while_congested())
    await asyncio.sleep(0.01)
    assert not waiting.done()
    monkeypatch.undo()
    turn.flush() if end == "caught up" else turn.close()
    await asyncio.sleep(0.01)
    assert waiting.done()
    turn.close()


@pytest.mark.virtual_time
@pytest.mark.parametrize(("sending_s", "waited_s"), [(0, 0), (0.195, 0.2), (5, 1)])
async def test_stop_waits_for_busy_links_but_at_most_a_second(sending_s, waited_s):
    (mesh, turn), began_s = alone(), time.monotonic()
    mesh.neighbours.is_sending = lambda: time.monotonic() < began_s + sending_s
    await turn.drain()
    turn.close()
    await turn.drain()
    assert time.monotonic() - began_s == pytest.approx(waited_s, abs=0.001)


@pytest.mark.virtual_time
@pytest.mark.parametrize("reason", ["", "congestion", "end of a mute"])
async def test_all_values_of_a_datagram_are_delivered_at_once_unless_frames_must_go_first(reason):
    (mesh, turn), delivered = alone(), []
    turn.flush()
    turn.subscribe(lambda batch: delivered.append(batch[0].topic))
    for value in map(event, "xy"):
        header = value.header._replace(lane=4, lifetime_ms=timely_lifetime_ms(1_000))
        mesh.events.append(value._replace(header=header))
    mesh.is_congested, mesh.muting.needs_review = reason == "congestion", reason == "end of a mute"
    turn.on_datagram()
    assert delivered == ([] if reason else ["x", "y"])
    await asyncio.sleep(0.001)
    turn.close()
    assert delivered == ["x", "y"]


@pytest.mark.virtual_time
async def test_each_datagram_is_sent_once():
    (mesh, turn), sent = alone(), []
    turn.send_datagram, mesh.datagram_sender.outgoing = sent.append, ["first", "second"]
    for _ in range(2):
        turn.flush()
    turn.close()
    assert sent == ["first", "second"]


@pytest.mark.virtual_time
@pytest.mark.parametrize("must_leave", [False, True])
async def test_events_reach_their_handlers_although_one_of_these_fails(must_leave):
    (mesh, turn), undelivered = alone(), []
    events = UndeliveredMessage("b", "t", b"1", "no route"), DuplicateName("", must_leave)
    turn.watch_undelivered(undelivered.append)
    turn.watch_undelivered(lambda _: 1 / 0)
    turn._links.drop_all_name_taken = Mock()
    mesh.events.extend(events)
    with patch("flockmq_broker.node.turn.report_defect") as report_defect:
        turn.flush()
    turn.close()
    assert undelivered == [events[0]]
    assert report_defect.call_args.args[0] == "a handling events"
    turn._problems.report_duplicate_name.assert_called_once_with(events[1])
    assert turn._links.drop_all_name_taken.called == must_leave


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("part", "reason"),
    [
        ("_mesh", "must_store_before_sending"),
        ("_mesh", "is_congested"),
        ("_commits", "is_stalled"),
        ("_commits", "unfinished_turn"),
        ("_barrier", "turn"),
    ],
)
async def test_each_reason_alone_keeps_a_turn_from_being_split(part, reason):
    _, turn = alone()
    turn.flush()
    assert turn.send_ahead()
    setattr(getattr(turn, part), reason, 1)
    assert not turn._may_split()
    turn.close()


@pytest.mark.virtual_time
@pytest.mark.parametrize("pending", ["own message", "event"])
async def test_settling_flushes_for_an_own_message_or_an_event_alone(pending):
    mesh, turn = alone()
    assert (turn.settle(), turn.has_flushed) == (True, False)
    if pending == "event":
        mesh.events.append(DuplicateName("", False))
    else:
        turn._publisher.has_published = True
        turn._publisher.on_turn_end = lambda **_: setattr(turn._publisher, "has_published", False)
    assert (turn.settle(), turn.has_flushed) == (True, True)
    turn.close()
