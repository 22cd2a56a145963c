"""The connection of `run`, with a socket in place of a device."""

import contextlib
import re
import socket
import threading
import time
from types import SimpleNamespace

import pytest

from rover_control import connection as module
from rover_control.connection import Address, Connection
from rover_control.report import Message
from tests.support.waiting import DEADLINE_S


@pytest.fixture
def ends():
    """A connection, and the device's end of it."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        connection = Connection(Address("r1", str(server.getsockname()[1])))
        with contextlib.closing(connection), server.accept()[0] as device:
            connection.send([])
            assert b"driver-r1" in device.recv(1000)
            yield connection, device


def test_step_is_written_in_one_piece(ends):
    connection, device = ends
    writes, plain = [], connection._socket.plain
    connection._socket.plain = SimpleNamespace(
        send=lambda data: writes.append(1) or plain.send(data)
    )
    connection.send([Message("a", b"1"), Message("b", b"2"), Message("c", b"3")])
    assert writes == [1]
    assert device.recv(1000) == b"0\4\0\1a10\4\0\1b20\4\0\1c3"


def test_messages_arrive_whole_however_they_are_cut(ends):
    connection, device = ends
    for piece, payloads in (b"\x20\2\0\0000\4\0\1a10\4\0", [b"1"]), (b"\1b2", [b"2"]):  # fmt: skip
        device.sendall(piece)
        assert [message.payload for message in connection.receive(DEADLINE_S)[0]] == payloads


def test_refused_login_says_what_to_pass(ends):
    connection, device = ends
    device.sendall(b"\x20\2\0\5")
    with pytest.raises(ConnectionError, match="pass `username` and `password` to `run`"):
        connection.receive(DEADLINE_S)


def test_device_that_does_not_read_blocks_nobody_and_fills_no_memory(ends, monkeypatch):
    connection, _ = ends
    monkeypatch.setattr(module, "UNSENT_BYTES_MAX", 100_000)
    assert not all(connection.send([Message("a", bytes(100_000))]) for _ in range(1000))
    assert not connection.is_open()


def frame(number, topic="camera"):
    return Message(topic, bytes([number]) * 900_000, is_momentary=True)


def read_until(ends, last):
    """Let the device read, while the agent only receives. Return the bytes, and what the agent has received."""
    connection, device = ends
    data, received, until_s = bytearray(), [], time.monotonic() + DEADLINE_S
    device.setblocking(False)
    while not data.endswith(last):
        assert time.monotonic() < until_s
        received += connection.receive(0)[0]
        with contextlib.suppress(BlockingIOError):
            data += device.recv(2**20)
    return data, received


def test_slow_device_gets_the_newest_frame_and_all_else_without_a_further_step(ends):
    connection, _ = ends
    for number in range(100, 160):
        assert connection.send([frame(number), Message("log", b"<%d>" % number, is_momentary=True)])
    data, received = read_until(ends, b"<159>")
    assert len(data) < 15_000_000
    assert frame(159).payload in data
    assert re.findall(rb"<(\d+)>", data) == [b"%d" % number for number in range(100, 160)]
    assert b"frames were skipped" in received[0].payload


def test_frames_on_ever_new_topics_are_dropped_at_the_limit(ends):
    connection, _ = ends
    assert all(connection.send([frame(number, f"camera/{number}")]) for number in range(60))
    connection.send([Message("log", b"end")])
    data, _ = read_until(ends, b"end")
    assert len(data) < 2 * module.UNSENT_BYTES_MAX
    assert b"camera/59" in data


def test_waiting_receiver_writes_what_another_thread_has_left(ends):
    connection, device = ends

    def receive():
        with contextlib.suppress(OSError):
            while True:
                connection.receive(3600)

    threading.Thread(target=receive, daemon=True).start()
    connection.send(
        [*(frame(number, f"camera/{number}") for number in range(12)), Message("a", b"end")]
    )
    device.settimeout(DEADLINE_S)
    data = b""
    while not data.endswith(b"end"):
        data = data[-3:] + device.recv(2**20)
