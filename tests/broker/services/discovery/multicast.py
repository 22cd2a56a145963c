"""Whether mDNS can be tested on loopback here."""

import contextlib
import socket

import pytest

GROUP = ("224.0.0.251", 5353)


def multicast_on_loopback():
    """Whether a datagram to the group comes back on 127.0.0.1."""
    here = socket.inet_aton("127.0.0.1")
    with contextlib.ExitStack() as stack:
        sockets = [
            stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) for _ in "ab"
        ]
        listener, sender = sockets
        try:
            listener.bind(("", 0))
            member = socket.inet_aton(GROUP[0]) + here
            listener.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, here)
            listener.settimeout(2)
            sender.sendto(b"x", (GROUP[0], listener.getsockname()[1]))
            return listener.recv(10) == b"x"
        except OSError:
            return False


needs_multicast = pytest.mark.skipif(
    not multicast_on_loopback(), reason="no multicast on loopback here"
)
