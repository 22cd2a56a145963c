"""Limits by address count an IPv6 network of 64 bits as one address, since one holder has all of it."""

import pytest

from flockmq_broker.server.admission.handshake_queue import HandshakeQueue
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.server.transport.addresses import network_of
from flockmq_broker.server.transport.byte_stream import ConnectionTable
from flockmq_broker.server.transport.time_slices import TimeSlices

OWN = "198.51.100.1"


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
    assert [connections.has_room(address, OWN) for address in same] == [True] * 3 + [False] * 2
    assert connections.has_room("2001:db8:1:3::1", OWN)
    assert connections.has_room("2001:db8:1:2::1", OWN, neighbour=True)
    for number in range(3):
        assert connections.has_room(f"::ffff:192.0.2.{number}", OWN)
    assert [connections.has_room("192.0.2.0", OWN) for _ in range(3)] == [True, True, False]


def test_neighbours_of_one_network_share_their_priority_for_handshakes():
    queue: HandshakeQueue[str] = HandshakeQueue(Limits())
    guests = [f"2001:db8:1:2::{number:x}" for number in range(1, 7)]
    for guest in ["2001:db8:9::1", *guests, "2001:db8:1:3::1"]:
        queue.add(guest, guest, neighbour=guest != "2001:db8:9::1")
    for guest in ["2001:db8:9::1", *guests, "2001:db8:1:3::1"]:
        queue.mark_ready(guest)
    turns = [queue.pop() for _ in range(8)]
    assert turns == [*guests[:4], "2001:db8:1:3::1", "2001:db8:9::1", *guests[4:]]


@pytest.mark.parametrize(
    ("address", "dialled"),
    [
        ("127.0.0.1", "127.0.1.1"),
        ("::1", "::1"),
        ("::ffff:127.0.0.1", "::ffff:127.0.1.1"),
        (OWN, OWN),
    ],
)
async def test_programs_on_the_device_have_no_rate_whichever_address_they_dial(address, dialled):
    limits = Limits(connections_burst_per_address=1, connections_per_address_per_s=0.001)
    connections = ConnectionTable(limits, Counters(), TimeSlices(1.0))
    assert all(connections.has_room(address, dialled) for _ in range(3))
