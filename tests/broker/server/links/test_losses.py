"""A device of a large fleet learns from the kernel that a link loses packets."""

import ctypes
import socket
import struct
import sys

import pytest

from flockmq_broker.mesh.limits import FLOODED_DEVICES_MAX
from flockmq_broker.server.links.link import Neighbour
from tests.broker.security.identity.nodes import running
from tests.support.waiting import until

SO_ATTACH_FILTER = 26
SO_DETACH_FILTER = 27
DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
"""A socket filter of one instruction, `ret #0`."""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts lost packets")
async def test_link_is_lossy_once_it_has_lost_a_packet(tmp_path):
    async with running(("a", tmp_path, None), ("b", tmp_path, None)) as (a, b):
        a.settings.set_fleet_size(FLOODED_DEVICES_MAX + 1)
        a.dial(Neighbour("b", "127.0.0.1", b.link_port))
        await until(lambda: a.links.is_direct("b") and "a" in b.links, "the link")
        loss = a._mesh._state.peers["b"].loss
        receiver = b.links._links["a"].transport.get_extra_info("socket")
        program = struct.pack("HP", 1, ctypes.addressof(DROP_ALL))
        try:
            receiver.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
        except PermissionError:
            pytest.skip("this kernel lets only root filter a TCP socket")
        earlier_ns = loss.until_ns
        a.links.send_direct("b", b"lost")
        receiver.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
        await until(lambda: loss.until_ns > earlier_ns, "the loss")
