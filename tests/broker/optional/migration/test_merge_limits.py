"""A merge loses nothing in its rare cases: ended filters, upgrades, a full log, and duplicate ids."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.optional.migration.keys import session_key
from flockmq_broker.optional.migration.merging.backlog_merge import BacklogMerge
from flockmq_broker.optional.migration.owned_session import SessionIdentity
from flockmq_broker.optional.migration.owner import SessionOwner
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.users_file import User
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.storage.delivery_log.log import LOSSES_MAX
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from tests.broker.optional.migration.site import numbers
from tests.broker.optional.migration.stories import second_session

pytestmark = pytest.mark.virtual_time


async def unsubscribe(client, topic_filter):
    body = b"\0\1" + packets.string_field(topic_filter)
    client.send(bytes((0xA2, len(body))) + body)
    await asyncio.sleep(0.1)


@pytest.mark.slow
async def test_filter_that_was_ended_once_and_subscribed_again_elsewhere_survives_a_merge(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.subscribe("u", 1)
    await unsubscribe(client, "u")
    await asyncio.sleep(1)
    await client.leave()
    site.cut("a")
    await asyncio.sleep(3)
    assert await client.connect("b")
    await client.subscribe("u", 1)
    await client.leave()
    await site.publish("b", [b"waits"], "u")
    assert await client.connect("a")
    await site.heal(6)
    await site.publish("b", [b"later"], "u")
    assert (client.got, site.lost("a"), site.lost("b")) == ([b"waits", b"later"], [], [])


@pytest.mark.slow
@pytest.mark.parametrize("subscribes_again", [False, True])
async def test_unsubscribe_on_the_other_side_holds_unless_the_client_subscribes_again(
    site, subscribes_again
):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.subscribe("u", 1)
    await asyncio.sleep(1)
    site.cut("a")
    await asyncio.sleep(3)
    await unsubscribe(client, "u")
    await client.leave()
    assert await client.connect("b")
    if subscribes_again:
        await client.subscribe("u", 1)
    await site.heal(6)
    await site.publish("a", [b"u"], "u")
    await site.publish("a", [b"t"])
    assert (client.got, site.holders()) == ([b"u"] * subscribes_again + [b"t"], ["b"])


@pytest.mark.slow
async def test_stale_unsubscribe_does_not_end_a_later_subscription(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.subscribe("u", 1)
    await unsubscribe(client, "u")
    await asyncio.sleep(1)
    site.cut("a")
    await client.subscribe("u", 1)
    await asyncio.sleep(3)
    for device in "ba":
        await client.leave()
        assert await client.connect(device)
    await site.heal(6)
    await site.publish("b", [b"u"], "u")
    assert (client.got, site.holders()) == ([b"u"], ["a"])


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), ["ab", "ba"])
async def test_session_from_before_a_change_of_role_is_merged(site, first, second):
    def give_role(role):
        admitted = AdmittedClient(user=User("ann", role))
        for name in "ab":
            site[name].clients._authenticator.admit = lambda *_: asyncio.sleep(0, admitted)

    await site.boot("ab")
    give_role(Role.OPERATOR)
    client = await site.subscribed("a")
    site.cut("a")
    await asyncio.sleep(3)
    await client.leave()
    assert await client.connect(first)
    await client.subscribe("u", 1)
    await client.leave()
    await site.publish(first, [b"waits"], "u")
    assert await client.connect(second)
    await client.leave()
    give_role(Role.VIEWER)
    assert await client.connect(second)
    await site.heal(6)
    assert (client.got, site.holders("c@user:ann")) == ([b"waits"], [second])
    assert (site.lost("a"), site.lost("b")) == ([], [])


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("device", "other"), ["ab", "ba"])
async def test_expiry_across_a_split_is_no_loss_if_the_session_has_continued(
    site, device, other, restarts
):
    await site.boot("ab")
    client = await site.subscribed("a", expiry_s=10)
    site.cut("a")
    await asyncio.sleep(3)
    await client.leave()
    assert await client.connect(device)
    await site.publish(other, [b"0"])
    await asyncio.sleep(12)
    if restarts:
        await site.stop(other)
        await site.boot(other)
    assert site.lost(other) == [(1, LossCause.EXPIRED)]
    await site.heal(6)
    assert (client.got, site.lost("a"), site.lost("b")) == ([b"0"], [], [])


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
async def test_backlog_from_before_an_upgrade_is_merged(site, monkeypatch, release):
    await site.boot("ab")
    client = site.client()
    with monkeypatch.context() as earlier:  # an earlier release stores no global ids and no history
        earlier.setattr(SessionOwner, "on_connected", lambda *_, **__: None)
        await client.connect("a")
        await client.subscribe("t", 1)
        await client.leave()
    await site.publish("a", numbers(0, 3))
    if release == "0.4.0":
        key = session_key("c", site["a"].clients.sessions["c"].client)
        site["a"].migration._host.store("session", "c", SessionIdentity(key, 77, 5))
    await asyncio.sleep(0.1)
    await site.stop("a")
    assert await client.connect("b") is False  # while its device is being upgraded
    await client.subscribe("t", 1)
    await site.boot("a", 70)
    assert (client.got, site.holders(), site.lost("a"), site.lost("b")) == (
        numbers(0, 3),
        ["b"],
        [],
        [],
    )


@pytest.mark.slow
async def test_messages_that_may_not_leave_their_device_are_named_after_a_merge(site):
    await site.boot("abc")
    client = await site.subscribed("a", topic_filter="#")
    await client.leave()
    await site.publish("a", [b"stays"], "local/x")
    device = await second_session(site, client)
    await site.heal(6)
    assert site.holders() == [device]
    assert site.lost(device) + site.lost("a") == [(1, LossCause.STAYED)]


async def lose_backlog(node, count):
    cursor = node.clients.sessions["c"].cursor
    batch = await cursor.read(cursor.position, count)
    await cursor.skip_to(batch.entries[-1].position + 1, LossCause.LOG_FULL)


async def two_sessions_with_one_backlog(site):
    """The client is away from two sessions of one lineage, of which b's is newer. Both have five messages."""
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    site.cut("a")
    await asyncio.sleep(3)
    assert await client.connect("b")
    await client.leave()
    return client


@pytest.mark.slow
@pytest.mark.parametrize("other_losses", [0, LOSSES_MAX])
async def test_what_a_full_log_has_dropped_is_not_taken_for_acknowledged(site, other_losses):
    client = await two_sessions_with_one_backlog(site)
    await site.publish("b", numbers(0, 5), each_s=0.1)
    await site.publish("a", numbers(0, 5, b"a"), each_s=0.1)
    await lose_backlog(site["a"], 5)
    for number in range(other_losses):
        site["a"].clients.log.lose(CursorKind.CLIENT, f"x{number}", 1, (1, 1), LossCause.LOG_FULL)
    await site.heal(6)
    assert await client.connect("b")
    await asyncio.sleep(3)
    assert sorted(client.got) == numbers(0, 5) + numbers(0, 5, b"a")


@pytest.mark.slow
async def test_merge_takes_what_the_continuing_session_has_lost(site):
    client = await two_sessions_with_one_backlog(site)
    await site.publish("b", numbers(0, 5), each_s=0.1)
    await lose_backlog(site["b"], 5)
    await site.heal(6)
    assert await client.connect("b")
    await asyncio.sleep(3)
    assert client.got == numbers(0, 5)


@pytest.mark.slow
async def test_session_is_not_released_if_the_log_drops_its_messages_during_the_merge(
    site, monkeypatch
):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 5))
    await second_session(site, client)
    run, runs = BacklogMerge.run, []

    async def run_in_full_log(self):
        if not runs:  # what the compactor does to the largest backlog
            runs.append(cursor := self._fetched.cursor)
            await cursor.skip_to(cursor.end, LossCause.LOG_FULL)
        await run(self)

    monkeypatch.setattr(BacklogMerge, "run", run_in_full_log)
    await site.heal(10)
    assert client.got == numbers(0, 5)


@pytest.mark.slow
async def test_client_that_once_had_a_twin_gets_its_old_backlog(site):
    await site.boot("abc")
    one, twin = await site.subscribed("a"), site.client()
    await twin.connect("b")
    await asyncio.sleep(5)
    marked = next(d for d in "ab" if site[d].migration.owner.sessions["c"].name.is_duplicate)
    client, other = (one, twin) if marked == "a" else (twin, one)
    device = other.device
    await other.leave()  # the twin gets an id of its own, and its session is ended
    site[device].clients.router.remove_session(site[device].clients.sessions["c"])
    await asyncio.sleep(60)
    await client.leave()
    await site.publish(marked, numbers(0, 3))
    device = site.other_than(marked, site.keeper_of(marked))
    site.cut(device)
    await asyncio.sleep(3)
    assert await client.connect(device) is False
    await client.subscribe("t", 1)
    await site.heal(30)
    assert (client.got, site.holders()) == (numbers(0, 3), [device])


@pytest.mark.slow
async def test_short_subscriptions_do_not_erase_the_history_of_a_long_one(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await asyncio.sleep(2)
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("a", numbers(0, 5), each_s=0.1)
    await client.subscribe("reply/1", 1)
    await unsubscribe(client, "reply/1")
    await client.subscribe("reply/2", 1)
    await client.leave()
    assert await client.connect("b")
    await site.heal(6)
    assert client.got == numbers(0, 5)


@pytest.mark.long
async def test_acknowledged_retained_events_from_before_an_upgrade_are_merged(site):
    await site.boot("abc")
    client = site.client()
    site["a"].clients.router.migration = None
    await client.connect("a")
    await client.subscribe("t", 1)
    await client.leave()
    site["a"].clients.sessions["c"].uses_log = True  # as with a long backlog
    await site.publish("a", numbers(0, 3), retained=True)
    await site.stop("a")
    await site.boot("a", 2)
    site.cut("n")
    await site.boot("n")
    assert await client.connect("n") is False
    await client.subscribe("t", 1)
    await site.heal(70)
    assert set(client.got) == set(numbers(0, 3))


@pytest.mark.long
async def test_nothing_is_left_of_sessions_that_have_moved_and_expired(site):
    await site.boot("abc")
    for number in range(5):
        client = await site.subscribed("a", name=f"c{number}", expiry_s=5)
        client.ignores, old = {packets.PUBLISH}, client._wire
        await site.publish("b", numbers(0, 3), each_s=0.2)
        client.vanish()
        await client.connect("b")
        await client.leave()
        old.abort()
    await asyncio.sleep(60)
    for name in "abc":
        assert (site[name].clients.router.global_id_users, site[name].clients.log.cursors) == (
            0,
            {},
        )
        assert not site[name].migration._merger._running


@pytest.mark.slow
async def test_session_on_the_other_side_is_not_ended_by_a_local_filter(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    site.cut("a")
    await asyncio.sleep(3)
    assert await client.connect("b")
    await client.subscribe("u", 1)
    await client.leave()
    await site.publish("b", [b"0"], "u")
    assert await client.connect("a")
    await client.subscribe("local/x", 1)
    await site.heal(8)
    assert (site.holders(), site["b"].clients.sessions["c"].waiting) == (["a", "b"], 1)


async def test_session_that_subscribes_below_local_leaves_no_replica(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.subscribe("local/x", 1)
    await asyncio.sleep(1)
    assert site.replicas() == {}


@pytest.mark.slow
async def test_expiry_stays_a_loss_if_the_continued_session_lacks_the_filter(site):
    await site.boot("ab")
    client = await site.subscribed("a", expiry_s=10)
    site.cut("a")
    await asyncio.sleep(3)
    await client.subscribe("u", 1)
    await asyncio.sleep(2)
    await client.leave()
    assert await client.connect("b")
    await site.publish("a", [b"only at a"], "u")
    await asyncio.sleep(12)
    await site.heal(6)
    assert (client.got, site.lost("a")) == ([], [(1, LossCause.EXPIRED)])


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("moves", ["by a kill", "by a migration"])
async def test_renewed_subscription_outlasts_a_move_and_a_stale_unsubscribe(site, moves):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.subscribe("u", 1)
    await asyncio.sleep(1)
    second = site.keeper_of("a")
    third = site.other_than("a", second)
    site.cut("a")
    await asyncio.sleep(3)
    await unsubscribe(client, "u")
    await client.leave()
    assert await client.connect(second)
    await asyncio.sleep(3)
    await client.subscribe("u", 1)
    await asyncio.sleep(3)
    if moves == "by a kill":
        await site.kill(second)
    assert await client.connect(third)
    await site.heal(8)
    await site.publish("a", [b"u"], "u")
    await asyncio.sleep(1)
    assert client.got == [b"u"]


@pytest.mark.slow
async def test_old_list_that_comes_by_repair_names_no_loss(site):
    """The awaited owner sent the list before it had the session, and its later notices follow."""
    await site.boot("ab")
    client = await site.subscribed("a")
    client.vanish()
    await site.publish("b", [b"0"])
    await site.kill("b")
    site.cut("a")
    await site.boot("b", 4)
    assert await client.connect("b")
    site["b"].migration.on_message(b'{"sessions":[],"whole":true,"merges":true}', "a")
    await asyncio.sleep(0.1)
    assert site.lost("b") == []
    await site.heal()
    assert (client.got, site.lost("b")) == ([b"0"], [])
