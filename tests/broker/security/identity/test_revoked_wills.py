"""The will of a revoked member is not published, although its connection ends without DISCONNECT."""

import asyncio

import pytest

from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.links.link import Neighbour
from tests.broker.node.fleet import Listener
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context, running
from tests.broker.server.clients.client5 import Client5
from tests.support.waiting import until


async def with_will(port, topic, context=None):
    """Connect a client, and return its socket."""
    name = "localhost" if context else None
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", port, ssl=context, server_hostname=name
    )
    assert (await Client5(reader, writer).connect("c", will=(topic, b"open", 1, True)))[1] == 0
    return writer


@pytest.mark.event_loop("uvloop")
async def test_wills_of_a_revoked_client_and_of_a_revoked_neighbour_are_dropped(tmp_path):
    fleet, members = FleetIdentities(tmp_path, now_ms=wall_ms()), []
    for name in ("a", "b"):
        tls = fleet.tls(name)
        members.append((name, tmp_path, tls._replace(seals=tls.trust.seals("mac"))))
    own, other = (tls for _, _, tls in members)
    own.seals.add_certificate(other.seals.certificate(other.seals.signers.own_number))
    thief, honest = (client_context(fleet, name, Role.OPERATOR) for name in ("bert", "anna"))

    async with running(*members) as (a, b):
        heard, copies = Listener(a), a.clients._will_replicator
        a.dial(Neighbour("b", "127.0.0.1", b.link_port))
        sockets = [
            await with_will(b.port, "door/back"),
            await with_will(a.link_port, "door/front", thief),
            await with_will(a.link_port, "door/side", honest),
        ]
        await until(
            lambda: any(each.copies for each in copies._neighbours.values()),
            "the copy of a will",
        )
        fleet.revoke("b")
        own.trust.adopt_revocations(fleet.revoke("bert"))
        a.recheck_certificates()
        assert not copies._neighbours
        await until(lambda: not a.clients._router.is_connected("c@bert"), "the thief's end")
        for each in sockets:
            each.transport.abort()
        await until(lambda: heard.payloads("door/side"), "the will of the other one")
        assert not heard.payloads("door/front")
