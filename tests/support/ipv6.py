"""Skips tests on machines without `::1`. A container usually lacks it, although it can open IPv6 sockets."""

import socket

import pytest


def _has_loopback():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not _has_loopback(), reason="needs ::1")
