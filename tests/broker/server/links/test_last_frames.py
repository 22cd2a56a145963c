"""What a neighbour has sent just before it was killed arrives, although this device writes before it reads."""

import asyncio
import socket
import struct

import pytest

import flockmq
from flockmq.loop_thread import LoopThread
from flockmq_broker.base.runtime.event_loop import loop_factory
from flockmq_broker.base.runtime.wall_clock import wall_ms
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.waiting import until


async def start(options):
    node = flockmq.Node("dies", port=0, **options)
    await node.start()
    return node


async def publish_and_die(node):
    """A process that is killed with unread bytes resets its connections."""
    await node.publish("last", "words", qos=1, retain=True)
    for connection in list(node.clients._connections.open):
        at_once = struct.pack("ii", 1, 0)
        transport = connection._transport
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, at_once)
        transport.abort()
    await node.stop()


@pytest.mark.slow_cases
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, loop_factory()])
@pytest.mark.parametrize("is_tls", [False, True])
def test_last_frames_on_a_dialled_link_arrive(new_loop, is_tls, tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=wall_ms())

    def options(name):
        return (
            {"identity": fleet.join(name), "tls_host": "127.0.0.1", "tls_port": 0} if is_tls else {}
        )

    async def story(elsewhere, other):
        near = flockmq.Neighbour("dies", "127.0.0.1", other.link_port)
        async with flockmq.Node("busy", port=0, neighbours=[near], **options("busy")) as node:
            await node.publish("first", "words", qos=1, retain=True)
            await until(lambda: other.retained_value("first"), "a link")
            elsewhere.run(publish_and_die(other))  # this loop is blocked meanwhile
            node.publish_nowait("done", b"", qos=1)
            node.report_jobs()
            await until(lambda: "dies" not in node.links, "the end of the link")
            await node.committed()
            assert node.retained_value("last") == b"words"

    elsewhere = LoopThread("dies")
    try:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(story(elsewhere, elsewhere.run(start(options("dies")))))
    finally:
        elsewhere.close()
