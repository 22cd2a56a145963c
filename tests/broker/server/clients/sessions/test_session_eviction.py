"""Whose session goes when there are too many sessions or subscriptions."""

from dataclasses import replace

import pytest

from flockmq_broker.mqtt.packets import SUBACK_REFUSED
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.sessions import eviction, records
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.delivery_log.losses import LossCause
from tests.broker.server.clients.harness import Nowhere, client, running
from tests.broker.server.clients.restarts import restart, store

FEW = Limits(sessions_max=12, subscriptions_max=200)
DAY_NS = 86_400 * 10**9


def visit(node, name, *filters, stays_ns=0):
    """Connect with a persistent session, subscribe, and leave. Return whether all filters were granted."""
    router, output = node.broker.router, Nowhere()
    session, _ = router.open_session(name, output, clean=False)
    codes = [subscriptions.subscribe(router, session, each, 1) for each in filters]
    session.used_ns = (session.used_ns[0] - stays_ns, 0)
    router.release_session(session, output)
    return SUBACK_REFUSED not in codes


def flood(node, pattern, *, waits):
    """Leave sessions with random ids behind."""
    for number in range(30):
        topic = pattern.format(number)
        visit(node, f"random-{number}", topic)
        if waits:
            node.broker.route(topic, b"x", 1)
    assert len(node.broker.sessions) == FEW.sessions_max


def rooms(count=40):
    return [f"home/{number}" for number in range(count)]


async def test_sessions_in_use_outlast_those_that_never_returned_also_after_a_restart():
    async with running(limits=FEW) as node:
        visit(node, "returned", "a")
        visit(node, "returned")
        visit(node, "stayed", "b", stays_ns=DAY_NS)
        visit(node, "once", "c")
        async with restart(node, limits=FEW) as again:
            for session in again.broker.sessions.values():
                session.used_ns = (session.used_ns[1] - 2 * DAY_NS,) * 2  # a weekend later
            for each in (node, again):
                flood(each, "reply/{}", waits=True)
                assert {"returned", "stayed", "once"} - each.broker.sessions.keys() == {"once"}


@pytest.mark.parametrize(
    ("pattern", "waits"), [("commands", True), ("commands", False), ("reply/{}", False)]
)
async def test_first_backlog_of_a_nightly_program_outlasts_random_ids(pattern, waits):
    async with running(limits=FEW) as node:
        visit(node, "nightly", "meter/#")
        node.broker.route("meter/today", b"31 kWh", 1)
        flood(node, pattern, waits=waits)
        assert node.broker.sessions["nightly"].waiting == 1


@pytest.mark.parametrize("clock", ["uptime", "calendar"])
async def test_session_is_abandoned_a_week_after_its_last_use(monkeypatch, clock):
    monkeypatch.setattr(records, "today", lambda: 100)
    monkeypatch.setattr(eviction, "today", lambda: 108 if clock == "calendar" else 0)
    async with running(limits=FEW) as node:
        for _ in range(2):
            visit(node, "former", "a")
        if clock == "uptime":
            session = node.broker.sessions["former"]
            session.used_ns = (session.used_ns[1] - 8 * DAY_NS,) * 2
        flood(node, "reply/{}", waits=True)
        assert "former" not in node.broker.sessions


async def test_latest_session_goes_only_if_all_others_are_connected():
    async with running(limits=Limits(sessions_max=1)) as node, client(node, "connected"):
        visit(node, "latest")
        assert list(node.broker.sessions) == ["connected"]


@pytest.mark.parametrize("limit", ["subscriptions_max", "subscription_levels_max"])
async def test_abandoned_sessions_make_room_for_filters(limit):
    async with running(limits=replace(Limits(sessions_max=12), **{limit: 200})) as node:
        visit(node, "nightly", "meter")
        for _ in range(2):
            visit(node, "house", *rooms())
        for number in range(8):
            assert visit(node, f"random-{number}", *(f"{number}/{each}" for each in rooms()))
            node.broker.route(f"{number}/home/0", b"x", 1)
        assert list(node.broker.sessions)[:2] == ["nightly", "house"]
        assert len(node.broker.sessions) == 5, "no more are evicted than is necessary"
        assert {each.cause for each in node.broker.log.losses} == {LossCause.TOO_MANY_FILTERS}


async def test_commands_can_subscribe_while_sessions_in_use_have_all_filters(caplog):
    async with running(limits=FEW) as node:
        for _ in range(2):
            assert visit(node, "house", *rooms(200))
        async with client(node, "other") as other, client(node, "flockmq-status") as command:
            assert await other.subscribe("t") == SUBACK_REFUSED
            assert await command.subscribe("t") == 0
        assert "all clients together have too many filters" in caplog.text
        assert (
            node.broker.statistics().filter_crowd
            == "house has 200 filters, more than any other client"
        )


async def test_only_established_sessions_have_a_record_and_it_ends_with_them():
    async with running() as node:
        for name in ("once", "twice", "twice", "ended", "ended"):
            visit(node, name)
        database = store(node)
        node.broker.router.remove_session(node.broker.sessions["ended"])
        store(node, database)
        assert database.execute("SELECT name FROM delivery_log").fetchall() == [("session twice",)]
        database.close()
