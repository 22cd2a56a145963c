"""A datagram that has waited in its socket is dated by its arrival, and never earlier."""

import socket
import time

import pytest

from flockmq_broker.services.datagrams.arrival_times import ArrivalTimes
from flockmq_broker.services.datagrams.sockets import DatagramSocket
from tests.support.waiting import until


@pytest.fixture
async def receive():
    """Return a function that sends a datagram, calls back, reads it, and returns its date and the times around."""
    arrivals, received = ArrivalTimes(), []
    udp = DatagramSocket("127.0.0.1", 0, lambda data, _: received.append(data), arrivals)
    udp.set_watched(is_watched=False)

    def receive(meanwhile=lambda: None):
        udp.read()
        received.clear()
        before_ns = time.monotonic_ns()
        sender.sendto(b"interest", udp._socket.getsockname())
        time.sleep(0.02)  # separates the arrival from the read; no assertion depends on its length
        meanwhile()
        read_ns = time.monotonic_ns()
        udp.read()
        assert received == [b"interest"]
        return before_ns, arrivals.at_ns, read_ns, arrivals.is_exact

    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        # The kernel begins to stamp datagrams a moment after it is asked to.
        await until(lambda: (times := receive())[3] and times[1] < times[2], "a stamp")
        yield receive
    udp.close()


async def test_datagram_is_dated_between_its_sending_and_its_reading(receive):
    before_ns, at_ns, read_ns, is_exact = receive()
    assert before_ns - 1_000 <= at_ns
    assert (
        at_ns < read_ns or not is_exact
    )  # a pause between two readings of the clocks looks like a step


@pytest.mark.parametrize("step_ms", [10, -10, 3_600_000])
async def test_step_of_the_wall_clock_makes_no_datagram_older(receive, monkeypatch, step_ms):
    real = time.time_ns
    _, at_ns, read_ns, is_exact = receive(
        lambda: monkeypatch.setattr(time, "time_ns", lambda: real() + step_ms * 1_000_000)
    )
    assert (at_ns >= read_ns, is_exact) == (True, False)
