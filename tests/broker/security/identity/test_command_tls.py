"""Commands that connect with TLS accept only devices of their fleet, or only the expected device."""

import asyncio
import contextlib
import json

import pytest

from flockmq.cli.commands.pub.pub import pub
from flockmq.cli.commands.status.report import status
from flockmq.cli.connection.connect import Target, connect, listen
from flockmq.cli.connection.fleet_tls import FleetTls
from flockmq.cli.connection.password import Login
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from flockmq_agent.contract.local_topics import NODE_TOPIC
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.users_file import Users, UsersAt
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import run, running
from tests.support.users import STORED, written
from tests.support.waiting import until


@pytest.fixture
def fleet(tmp_path):
    made = FleetIdentities(tmp_path)
    made.join("desk", Role.VIEWER)
    return made


async def run_status(fleet, tmp_path, *, expected=None, reports="a", tls=None):
    """Run `flockmq status` for device `a`, whose report names device `reports`; return the messages it sent."""

    async with running(("a", tmp_path, tls or fleet.tls("a"))) as (a,):
        report = {"device": reports, "incarnation": 1, "uptime_s": 1.0}
        await a.publish(NODE_TOPIC, json.dumps(report).encode(), retained=True)
        target = Target("127.0.0.1", a.link_port, FleetTls(fleet.trust("desk"), expected))
        await status(target, as_json=True)
        return a.statistics().broker.counters.messages_out


@pytest.mark.slow
@pytest.mark.parametrize("expected", [None, "a"])
async def test_expected_device_is_accepted(fleet, tmp_path, capsys, expected):
    assert (
        await run_status(fleet, tmp_path, expected=expected) == 2
    )  # the report, and the version of its broker
    assert json.loads(capsys.readouterr().out)["device"] == "a"


async def test_unexpected_device_of_the_fleet_is_refused(fleet, tmp_path):
    with pytest.raises(NoDevice, match=r"a at 127.0.0.1, expected device b: wrong name.*--expect"):
        await run_status(fleet, tmp_path, expected="b")


@pytest.mark.slow
async def test_report_of_another_device_is_refused(fleet, tmp_path, capsys):
    with pytest.raises(NoDevice, match=r"certificate on .* belongs to a, but the report to b"):
        await run_status(fleet, tmp_path, reports="b")
    assert capsys.readouterr().out == ""


@pytest.mark.slow
async def test_revoked_device_is_refused(fleet, tmp_path):
    tls = fleet.tls("a")
    desk = fleet.trust("desk")
    desk.adopt_revocations(fleet.revoke("a"))
    with pytest.raises(NoDevice, match=r"is not accepted: device a at 127.0.0.1: revoked"):
        await run_status(fleet, tmp_path, tls=tls)


@pytest.mark.slow
async def test_client_with_a_revoked_certificate_is_told_how_to_renew_it(fleet, tmp_path):
    tls = fleet.tls("a")
    tls.trust.adopt_revocations(fleet.revoke("desk"))

    async with running(("a", tmp_path, tls)) as (a,):
        folder = tmp_path / "desk"
        target = Target("127.0.0.1", a.link_port, FleetTls(fleet.trust("desk")), identity=folder)
        with pytest.raises(NoDevice, match=f"the certificate in {folder}.*fleet renew --out"):
            async with connect(target):
                pass


@pytest.mark.slow
async def test_password_is_checked_on_tls_connections_too(fleet, tmp_path):
    users = UsersAt(Users(written(tmp_path / "users", f"anna viewer {STORED}")))

    async with running(("a", tmp_path, fleet.tls("a")), users=users) as (a,):
        target = Target("127.0.0.1", a.link_port, FleetTls(fleet.trust("desk"), "a"))
        with pytest.raises(NoDevice, match="wrong user name or password"):
            async with connect(target._replace(login=Login("anna", (b"wrong",)))):
                pass
        async with connect(target):
            pass


@pytest.mark.slow
@pytest.mark.parametrize("role", [Role.OPERATOR, Role.VIEWER])
def test_identity_decides_who_may_publish(fleet, tmp_path, role):
    fleet.join("laptop", role)

    async def story():
        async with running(("a", tmp_path, fleet.tls("a"))) as (a,):
            target = Target("127.0.0.1", a.link_port, FleetTls(fleet.trust("laptop")))
            await pub(target, "home/lamp", b"on", 1, retained=False)

    if role is Role.OPERATOR:
        run(story(), asyncio.new_event_loop)
    else:
        with pytest.raises(
            NotAcceptedError, match="refuses the message on home/lamp: not authorized"
        ):
            run(story(), asyncio.new_event_loop)


@pytest.mark.slow
@pytest.mark.parametrize("expected", ["a", "b"])
async def test_commands_that_listen_check_the_device_too(fleet, tmp_path, expected):
    """They connect with paho, which does its handshake on a blocking socket."""
    async with running(("a", tmp_path, fleet.tls("a"))) as (a,):
        await a.publish("door", b"open", retained=True)
        target = Target("127.0.0.1", a.link_port, FleetTls(fleet.trust("desk"), expected))

        async def first():
            async with listen(target) as client:
                await client.subscribe_all(["door"], 0)
                return (await anext(client.messages)).payload

        if expected == "a":
            assert await first() == b"open"
        else:
            with pytest.raises(NoDevice, match="expected device b"):
                await first()


@pytest.mark.slow
async def test_device_may_close_a_tls_connection_that_is_just_ending(fleet, tmp_path):
    """A second `close` makes asyncio's TLS transport unusable."""
    async with running(("a", tmp_path, fleet.tls("a"))) as (a,):
        target = Target("127.0.0.1", a.link_port, FleetTls(fleet.trust("desk"), "a"))
        with contextlib.suppress(NoDevice):
            async with listen(target):
                (stream,) = streams = a.clients._connections.open
                stream._transport.abort()
                stream.close("the device stops")
        await until(lambda: not streams, "the connection's end")
