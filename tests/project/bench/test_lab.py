"""The lab of `rovers` treats a path through a broker like a direct one. The tests count datagrams."""

import select
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise

import pytest

from bench.rovers.lab import Lab, address_of, missing

pytestmark = pytest.mark.slow

BROKER = 2


@pytest.fixture
def in_lab():
    """Run a function with a lab and `arrives(*path)`. That needs a thread, which leaves the host's network."""
    if reason := missing():
        pytest.skip(reason)

    def run(trial):
        with ExitStack() as stack:
            lab, sockets = Lab(3), []
            for machine in range(3):
                with lab.inside(machine):
                    sockets.append(stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)))
                    sockets[-1].bind((address_of(machine), 0))

            def hop(sender, receiver):
                # The kernel carries a datagram across the bridge within this call.
                sockets[sender].sendto(b"x", sockets[receiver].getsockname())
                readable, _, _ = select.select([sockets[receiver]], [], [], 0)
                return readable and sockets[receiver].recv(1)

            return trial(lab, lambda *path: all(hop(*ends) for ends in pairwise(path)))

    with ThreadPoolExecutor(1) as thread:
        yield lambda trial: thread.submit(run, trial).result()


@pytest.mark.parametrize("path", [(0, 1), (0, BROKER, 1)], ids=["direct", "through the broker"])
def test_path_between_two_rovers_loses_a_tenth(in_lab, path):
    def trial(lab, arrives):
        with lab.losing(2, 0.1):
            return sum(arrives(*path) for _ in range(10_000))

    assert in_lab(trial) == pytest.approx(9_000, abs=200)  # over six standard deviations


def test_separated_machines_reach_only_each_other(in_lab):
    def trial(lab, arrives):
        with lab.separating([0, 1]):
            paths = (0, 1), (0, BROKER), (BROKER, 1)
            return [any(arrives(*path) for _ in range(1_000)) for path in paths]

    assert in_lab(trial) == [True, False, False]


def test_silent_link_leaves_the_other_paths(in_lab):
    def trial(lab, arrives):
        with lab.silencing(0, 1):
            paths = (0, 1), (1, 0), (0, BROKER, 1)
            return [any(arrives(*path) for _ in range(1_000)) for path in paths]

    assert in_lab(trial) == [False, False, True]
