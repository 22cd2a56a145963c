"""The socket options of links."""

import socket
import sys

import pytest

from flockmq_broker.server.links.link import Neighbour
from tests.broker.security.identity.nodes import running
from tests.support.waiting import until

TCP_THIN_LINEAR_TIMEOUTS = 16


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the option")
async def test_both_ends_of_a_link_retransmit_without_backoff(tmp_path):
    async with running(("a", tmp_path, None), ("b", tmp_path, None)) as (a, b):
        a.dial(Neighbour("b", "127.0.0.1", b.link_port))
        await until(lambda: "b" in a.links and "a" in b.links, "the link")
        for end in (a.links._links["b"].pipe, b.links._links["a"].pipe._carrier):
            connection = end._transport.get_extra_info("socket")
            assert connection.getsockopt(socket.IPPROTO_TCP, TCP_THIN_LINEAR_TIMEOUTS)
