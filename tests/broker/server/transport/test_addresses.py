"""Limits by address count an IPv6 network of 64 bits as one address, since one holder has all of it."""

import pytest

from flockmq_broker.server.admission.handshake_queue import HandshakeQueue
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.server.transport.addresses import network_of
from flockmq_broker.server.transport.byte_stream import ConnectionTable
from flockmq_broker.server.transport.time_slices import TimeSlices


@pytest.mark.parametrize(
    ("address", "counted"),
    [
        ("192.0.2.7", "192.0.2.7"),
        ("2001:db8:1:2::3", "2001:db8:1:2::/64"),
        ("2001:db8:1:2:ffff:ffff:ffff:ffff", "2001:db8:1:2::/64"),
        ("2001:db8:1:3::3", "2001:db8:1:3::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("::ffff:192.0.2.7", "192.0.2.7"),
        ("", ""),
    ],
)
def test_ipv6_addresses_count_as_their_64_bit_network(address, counted):
    assert network_of(address) == counted


async def test_connections_of_one_network_share_a_rate_and_neighbours_have_their_own():
    limits = Limits(connections_burst_per_address=3, connections_per_address_per_s=0.001)
    connections = ConnectionTable(limits, Counters(), TimeSlices(1.0))
    same = [f"2001:db8:1:2::{number:x}" for number in range(1, 6)]
    assert [connections.reserve(address) is None for address in same] == [False] * 3 + [True] * 2
    assert connections.reserve("2001:db8:1:3::1") is not None
    assert connections.reserve("2001:db8:1:2::1", neighbour=True) is not None
    for number in range(3):
        assert connections.reserve(f"::ffff:192.0.2.{number}") is not None
    assert [connections.reserve("192.0.2.0") is None for _ in range(3)] == [False, False, True]


def test_neighbours_of_one_network_share_their_priority_for_handshakes():
    queue: HandshakeQueue[str] = HandshakeQueue(Limits())
    guests = [f"2001:db8:1:2::{number:x}" for number in range(1, 7)]
    for guest in ["2001:db8:9::1", *guests, "2001:db8:1:3::1"]:
        queue.add(guest, guest, neighbour=guest != "2001:db8:9::1")
    for guest in ["2001:db8:9::1", *guests, "2001:db8:1:3::1"]:
        queue.mark_ready(guest)
    turns = [queue.pop() for _ in range(8)]
    assert turns == [*guests[:4], "2001:db8:1:3::1", "2001:db8:9::1", *guests[4:]]
