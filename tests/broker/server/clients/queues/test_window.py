"""The window of messages in flight, without a socket."""

from collections import deque
from types import SimpleNamespace

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.queues import in_flight
from flockmq_broker.server.clients.queues.in_flight import InFlightWindow
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.store.session_journal import SessionJournal


def packet_id(frame: bytes) -> int:
    return packets.parse_publish(frame[0] & 15, frame[2:])[2]


@pytest.mark.slow
def test_packet_id_in_use_is_skipped() -> None:
    window = InFlightWindow(Limits())
    held = [packet_id(window.send(2, b"\0\1t", b"")) for _ in range(3)]
    window.acknowledge(packets.PUBACK, held[1])
    seen = set()
    for _ in range(65_535 - 2):
        number = packet_id(window.send(2, b"\0\1t", b""))
        seen.add(number)
        window.acknowledge(packets.PUBACK, number)
    assert seen == set(range(1, 65_536)) - {held[0], held[2]}


def test_each_kind_of_acknowledgement_makes_room() -> None:
    window = InFlightWindow(Limits(inflight_messages_max=2))
    one = packet_id(window.send(2, b"\0\1t", b""))
    two = packet_id(window.send(4, b"\0\1t", b""))
    assert not window.has_room
    window.acknowledge(packets.PUBACK, one)
    assert window.has_room
    window.send(2, b"\0\1t", b"")
    window.acknowledge(packets.PUBREC, two)
    assert not window.has_room  # its identifier is in use until PUBCOMP
    window.acknowledge(packets.PUBCOMP, two)
    assert window.has_room


def run_client(window, monkeypatch, seconds_each, messages=3_000):
    """Let a client with a backlog acknowledge messages in order. Return how many are in flight at the end."""
    now = SimpleNamespace(s=0.0)
    monkeypatch.setattr(in_flight, "time", SimpleNamespace(monotonic=lambda: now.s))
    sent = deque(each for each, _ in window.unfinished())
    for _ in range(messages):
        while window.has_room:
            sent.append(packet_id(window.send(2, b"\0\1t", b"")))
        now.s += seconds_each
        window.acknowledge(packets.PUBACK, sent.popleft())
    return len(sent) + 1


@pytest.mark.parametrize(
    ("seconds_each", "least", "most"), [(0.5, 20, 20), (0.01, 90, 110), (0.0001, 1024, 1024)]
)
def test_window_holds_what_its_client_handles_in_a_second(monkeypatch, seconds_each, least, most):
    window = InFlightWindow(Limits())
    window.client_connected(None)
    assert least <= run_client(window, monkeypatch, seconds_each) <= most


def test_window_shrinks_when_its_client_slows_down(monkeypatch):
    window = InFlightWindow(Limits())
    window.client_connected(None)
    assert run_client(window, monkeypatch, 0.0) == 1024
    assert run_client(window, monkeypatch, 0.1) == 20


def test_window_does_not_grow_while_it_is_not_used():
    window = InFlightWindow(Limits())
    window.client_connected(None)
    for _ in range(100):
        window.acknowledge(packets.PUBACK, packet_id(window.send(2, b"\0\1t", b"")))
    for _ in range(20):
        window.send(2, b"\0\1t", b"")
    assert not window.has_room


def test_receive_maximum_sets_the_window_whatever_the_pace(monkeypatch):
    window = InFlightWindow(Limits())
    window.client_connected(500)
    assert run_client(window, monkeypatch, 1.0, 1_000) == 500


def test_unfinished_jobs_leave_room_for_other_messages():
    window = InFlightWindow(Limits())
    window.client_connected(None)
    for _ in range(Limits().shared_in_flight_max):
        window.send_shared(2, b"\0\1t", b"", lambda: None)
    assert window.has_room


def test_packet_ids_wrap_around_and_skip_one_that_awaits_its_pubcomp() -> None:
    window = InFlightWindow(Limits(), "c", journal := SessionJournal())
    assert window.is_empty
    assert [window.hold_released(each) for each in (65_535, 1, 1)] == [True, True, False]
    assert [(values[2], values[4]) for _, values in journal.changes] == [(65_535, 0), (1, 0)]
    window.last_id = 65_533
    assert [packet_id(window.send(2, b"\0\1t", b"")) for _ in range(2)] == [65_534, 2]
    assert (window.is_empty, window.oldest_id) == (False, 65_535)
    assert window.restart(100) == [packets.encode_ack(packets.PUBREL, each) for each in (65_535, 1)]
    assert not InFlightWindow(Limits()).hold_released(1)


def test_finished_job_of_a_shared_subscription_deletes_no_stored_message_of_the_session():
    window = InFlightWindow(Limits(), "c", journal := SessionJournal())
    window.send(2, b"\0\1t", b"own")
    job = window.send_shared(2, b"\0\1t", b"job", lambda: None)
    before = list(journal.changes)
    window.acknowledge(packets.PUBACK, packet_id(job))
    assert journal.changes == before
