"""Clients that are disconnected for a reason can read it, also while they are sending."""

import asyncio
import ssl

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from flockmq_broker.server.limits import Limits
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.harness import RawClient, connect_packet, running, socket_to
from tests.support.users import STORED, written
from tests.support.waiting import until

MORE = packets.encode_publish("home/lamp", bytes(50_000))
CASES = {
    "refused": (connect_packet("one", username="anna", password=b"wrong"), [packets.CONNACK]),
    "disconnected": (
        packets.encode_connect("one", 0, mqtt5=True) * 2,
        [packets.CONNACK, packets.DISCONNECT],
    ),
}


async def read_while_sending(port: int, sent: bytes, context: ssl.SSLContext | None, count: int):
    """Send without a pause, and return the types of the next packets."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    writer.write(sent)

    async def send() -> None:
        while True:
            writer.write(MORE)
            await writer.drain()
            await asyncio.sleep(0)

    sending = asyncio.create_task(send())
    try:
        raw = RawClient(reader, writer)
        kinds = [(await raw.packet())[0] for _ in range(count)]
        for _ in range(100):  # a reset would end it
            await asyncio.sleep(0)
        assert not sending.done()
        return kinds
    finally:
        sending.cancel()
        writer.transport.abort()


@pytest.mark.slow_cases
@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("by_tls", [False, True])
async def test_client_that_is_sending_reads_the_reason(
    tmp_path, quick_hashes, by_tls, case
) -> None:
    fleet, context = FleetIdentities(tmp_path), None
    users = UsersAt(Users(written(tmp_path / "users", f"bob device {STORED}")), Anonymous.DEVICE)
    if by_tls:
        context = client_context(fleet, "desk", Role.VIEWER)
        context.check_hostname = False
    sent, kinds = CASES[case]
    async with running(tls=fleet.tls("self"), users=users) as node:
        port = node.broker.link_port if by_tls else node.broker.port
        assert await read_while_sending(port, sent, context, len(kinds)) == kinds


async def test_clients_that_do_not_leave_are_cut_off_when_there_are_too_many() -> None:
    refused = connect_packet("", clean=False)
    async with (
        running(limits=Limits(leaving_max=1)) as node,
        socket_to(node) as first,
        socket_to(node) as second,
    ):
        for raw in (first, second):
            raw.send(refused)
            await raw.expect(packets.CONNACK)
        await until(lambda: len(node.broker._connections.open) == 1, "one connection")


async def test_client_that_has_just_gone_is_no_problem() -> None:
    async with running() as node:
        async with socket_to(node) as raw:
            raw.send(packets.encode_connect("one", 0, mqtt5=True))
            await raw.expect(packets.CONNACK)
        # The broker has not read the reset yet.
        await node.broker.shutdown()
