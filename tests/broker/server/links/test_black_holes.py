"""A path that drops large packets is told from an outage by the last state of a link's socket."""

import pytest

from flockmq_broker.server.links.black_holes import REPORTED_S, BlackHoles
from flockmq_broker.server.transport.tcp_state import TcpState

SENDER = TcpState(8_000, 20, 20, has_gap=False)
RECEIVER = TcpState(0, 2_000, 400, has_gap=True)
OUTAGE = TcpState(8_000, 2_000, 2_000, has_gap=True)


def after(state, lived_s, times=1):
    found = BlackHoles()
    for number in range(times):
        found.on_link_down("b", state, lived_s, number * lived_s)
    return found


@pytest.mark.parametrize("state", [SENDER, RECEIVER])
def test_either_end_names_the_path_for_a_while(state):
    found = after(state, 60)
    assert (found.neighbours(1), found.neighbours(REPORTED_S)) == (["b"], [])


@pytest.mark.parametrize(
    "state",
    [
        OUTAGE,
        RECEIVER._replace(has_gap=False),
        SENDER._replace(stuck_bytes=0),
        SENDER._replace(stuck_bytes=90),
    ],
    ids=["outage", "hung process", "closed while busy", "small packets lost"],
)
def test_other_failures_are_not_blamed_on_large_packets(state):
    assert after(state, 20, times=3).neighbours(60) == []


def test_new_links_that_stall_at_both_ends_name_the_path_the_second_time():
    assert [after(OUTAGE, 5, times).neighbours(10) for times in (1, 2)] == [[], ["b"]]
