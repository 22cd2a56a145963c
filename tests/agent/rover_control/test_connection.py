"""The connection of `run`, with a socket in place of a device."""

import contextlib
import socket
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
