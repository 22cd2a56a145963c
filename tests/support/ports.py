"""Ports where nobody listens: rows of free ones, for what cannot be given port 0, and one that stays closed."""

import contextlib
import functools
import socket


@functools.cache
def _own_ports():
    """Reserve 500 ports for this process, by holding the last one. Two runs of the tests may share a machine."""
    for first in range(20_000, 32_500, 500):
        with socket.socket() as held, contextlib.suppress(OSError):
            held.bind(("127.0.0.1", first + 499))
            held.detach()
            return first
    raise AssertionError("no free range of ports")


def free_ports(count, *, beside=0):
    """The first of a row of ports that nobody listens on, nor on those so much above them.

    Each process looks in a place of its own, below the range that the kernel draws from for outgoing connections.
    """
    first = _own_ports()
    for base in range(first, first + 499 - beside - count, 10):
        with contextlib.ExitStack() as stack:
            try:
                for number in {*range(count), *range(beside, beside + count)}:
                    probe = stack.enter_context(socket.socket())
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", base + number))
            except OSError:
                continue
            return base
    raise AssertionError("no free ports")


@contextlib.contextmanager
def closed_port():
    """Yield a port where nobody listens, and which nobody else can use meanwhile."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]
