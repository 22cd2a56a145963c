"""Two sessions of one client merge when they meet: what it missed comes late, and nothing acknowledged comes again."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.optional.migration.limits import REPEATS_S
from flockmq_broker.optional.migration.merging.queued_global_ids import SAVE_S
from flockmq_broker.optional.migration.transfer.fetch import SessionFetch
from tests.broker.optional.migration.site import numbers
from tests.broker.optional.migration.stories import second_session, upgraded

pytestmark = pytest.mark.virtual_time


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("departure", ["leaves", "vanishes", "its device restarts"])
async def test_after_no_session_each_message_comes_once(site, qos, departure):
    await site.boot("abc")
    client = await site.subscribed("a", qos)
    await site.publish("a", [b"before"], qos=2)
    if departure == "vanishes":
        client.vanish()
    else:
        await client.leave()
    await site.publish("a", numbers(0, 5), qos=2)
    device = await second_session(site, client, qos)
    await site.publish(device, numbers(0, 5, b"here"), qos=2)
    await site.publish("a", numbers(0, 5, b"there"), qos=2)
    if departure == "its device restarts":
        await site.kill("a")
        await site.boot("a")
    await site.heal(6)
    for each in "abc":
        await client.leave()
        await site.publish("b", [each.encode()], qos=2)
        assert await client.connect(each)
        await asyncio.sleep(2)
    expected = [b"before", *numbers(0, 5, b"here"), *numbers(0, 5, b"there"), *numbers(0, 5)]
    assert client.got == [*expected, b"a", b"b", b"c"]
    assert [site.lost(each) for each in "abc"] == [[], [], []]


@pytest.mark.slow
async def test_sessions_merge_while_their_client_is_away_and_one_replica_is_left(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 3))
    device = await second_session(site, client)
    await client.leave()
    await site.publish(device, numbers(3, 6))
    await site.heal(15)
    assert (site.holders(), list(site.replicas().values())) == ([device], [[6]])
    await site.kill(device)
    assert await client.connect("a")
    await asyncio.sleep(0.1)
    assert client.got == numbers(0, 6)


@pytest.mark.slow
async def test_session_merges_with_the_replica_of_a_dead_device_and_later_with_that_device(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 3))
    device = await second_session(site, client)
    await site.kill("a")
    await site.heal(6)
    assert client.got == numbers(0, 3)
    await site.boot("a", 6)
    assert (client.got, site.holders()) == (numbers(0, 3), [device])


@pytest.mark.slow
async def test_old_session_is_found_although_a_power_cut_has_erased_the_directory(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    device = site.other_than("a", site.keeper_of("a"))
    await client.leave()
    await site.publish("a", numbers(0, 10))
    await asyncio.sleep(1)
    for each in "abc":
        await site.kill(each)
    await site.boot(device, 4)
    assert await client.connect(device) is False
    await client.subscribe("t", 1)
    await site.boot(sorted(set("abc") - {device}), 4)
    assert (client.got, site.holders()) == (numbers(0, 10), [device])


@pytest.mark.slow
async def test_new_device_takes_the_messages_that_are_history_to_it(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 3))
    site.cut("n")
    await site.boot("n")
    assert await client.connect("n") is False
    await client.subscribe("t", 1)
    await site.publish("n", [b"own"])
    await site.heal(6)
    assert client.got == [b"own", *numbers(0, 3)]


@pytest.mark.slow
@pytest.mark.parametrize("is_connected", [True, False])
async def test_what_was_acknowledged_across_a_split_is_not_repaired_to_the_client(
    site, is_connected
):
    await site.boot("ab")
    client = await site.subscribed("a")
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("a", numbers(0, 20), each_s=0.1)
    client.vanish()
    await site.publish("a", [b"missed"])
    assert await client.connect("b")
    if not is_connected:
        await client.leave()
    await site.heal()
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert client.got == [*numbers(0, 20), b"missed"]


@pytest.mark.slow
async def test_late_messages_do_not_leave_the_client_with_an_old_retained_value(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", [b"old"], retained=True)
    await site.publish("a", [b"new"], retained=True)
    await site.publish("a", [b"event"], "u")
    device = await second_session(site, client)
    await site.publish(device, [b"newest"], retained=True)
    await site.heal(6)
    assert client.got == [b"new", b"newest", b"old", b"new", b"newest"]


@pytest.mark.slow
async def test_filters_of_the_old_session_bring_their_backlog(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    device = await second_session(site, client, topic_filter="u")
    await site.publish(device, [b"0"])
    await site.publish("a", [b"1"])
    await site.heal()
    await site.publish("a", [b"2"])
    assert sorted(client.got) == numbers(0, 3)


@pytest.mark.slow
async def test_clean_start_discards_a_session_that_turns_up_later(site):
    await site.boot("abc")
    client = await site.subscribed("a", expiry_s=1000)
    device = site.other_than("a", site.keeper_of("a"))
    await client.leave()
    await site.publish("a", [b"0"])
    site.cut(device)
    await site.kill(device)
    await site.boot(device, 4)
    await client.connect(device, clean=True)
    await site.heal()
    assert (client.got, site.holders()) == ([], [device])
    assert site[device].clients.sessions["c"].subscriptions == {}


@pytest.mark.slow
async def test_two_live_clients_that_meet_after_a_split_each_get_everything(site):
    await site.boot("abc")
    one, other = await site.subscribed("a"), site.client()
    device = await second_session(site, other)
    await site.publish("a", [b"0"])
    await site.publish(device, [b"1"])
    await site.heal(8)
    assert sorted(one.got) == sorted(other.got) == numbers(0, 2)
    assert site.sessions("a").duplicates == (f"c on {device}",)


@pytest.mark.slow
async def test_connection_that_a_load_balancer_keeps_open_is_no_second_client(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    old = client._wire
    old._connection.is_seen_since = lambda _: True  # its TCP peer answers
    client.vanish()
    client.address = "192.0.2.8"
    await site.publish("b", [b"0"])
    assert await client.connect("b")
    await asyncio.sleep(1)
    old.send(packets.PINGREQ_PACKET)  # one packet that was delayed
    await asyncio.sleep(3)
    old.abort()
    await site.publish("b", [b"1"])
    await asyncio.sleep(3)
    assert (client.got, site.holders(), site.sessions("b").duplicates) == (numbers(0, 2), ["b"], ())


@pytest.mark.slow
async def test_half_open_connection_does_not_touch_the_replicas_of_other_sessions(site):
    await site.boot("ab")
    logger, board = await site.subscribed("b", name="logger"), await site.subscribed("a")
    await logger.leave()
    board.vanish()
    assert await board.connect("b")
    await asyncio.sleep(14)
    await site.publish("a", numbers(0, 10))
    await site.kill("b")
    assert await logger.connect("a")
    await asyncio.sleep(0.1)
    assert logger.got == numbers(0, 10)


@pytest.mark.slow
async def test_what_a_replica_lacks_is_awaited_and_comes_when_the_owner_returns(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    client.vanish()
    await site.publish("b", [b"0"])
    await site.kill("b")
    site.cut("a")
    await site.boot("b", 4)
    assert await client.connect("b")
    assert (client.got, site.lost("b"), site.sessions("b").unmerged) == ([], [], ("c on a",))
    await site.heal()
    assert (client.got, site.lost("b"), site.sessions("b").unmerged) == ([b"0"], [], ())


async def test_resent_qos2_message_is_not_published_again_but_a_new_one_with_its_id_is(site):
    await site.boot("ab")
    watcher, client = await site.subscribed("b", 2, name="w"), await site.subscribed("a", 1, "u")
    field = packets.string_field("t")
    for packet_id in (1, 2):
        client.send(packets.publish_frame(4, field, b"first", packet_id))
    await asyncio.sleep(0.1)
    client.vanish()
    assert await client.connect("b")
    client.send(packets.publish_frame(4 | packets.FLAG_DUP, field, b"first", 1))
    client.send(packets.publish_frame(4, field, b"another client's", 2))
    await asyncio.sleep(0.1)
    assert watcher.got == [b"first", b"first", b"another client's"]


@pytest.mark.slow
async def test_late_connect_of_an_abandoned_connection_is_no_second_client(site):
    await site.boot("ab")
    client, abandoned = await site.subscribed("a"), site.client()
    for _ in range(3):
        await abandoned.connect("b")
        abandoned.vanish()
        await asyncio.sleep(2)
    await site.publish("b", [b"0"])
    assert (client.got, site.sessions("a").duplicates) == ([b"0"], ())


@pytest.mark.slow
async def test_packet_ids_of_the_other_side_of_a_split_swallow_no_message(site):
    await site.boot("ab")
    client = await site.subscribed("a", 2)
    await client.leave()
    site.cut("a")
    await asyncio.sleep(3)
    assert await client.connect("b")
    client.ignores = {packets.PUBREL}
    await site.publish("b", numbers(0, 3), qos=2)
    client.ignores = set()
    assert await client.connect("a")
    await site.publish("a", numbers(3, 6), qos=2)
    await site.heal()
    assert (client.got, client.unreleased) == (numbers(0, 6), set())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_queued_messages_keep_their_global_ids_over_a_restart(site, end):
    await site.boot("abc")
    client = await site.subscribed("a")
    client.vanish()
    device = await second_session(site, client)
    await site.publish("a", [b"0"])
    await asyncio.sleep(0.2)
    await getattr(site, end)("a")
    await site.heal()
    await site.boot("a", 4)
    assert (client.got, site.holders()) == ([b"0"], [device])


@pytest.mark.slow
@pytest.mark.parametrize("returns", ["owner", "replica holder"])
async def test_deletion_that_fell_between_two_sessions_reaches_the_client(site, returns):
    await site.boot("abc")
    client, holder = await site.subscribed("a"), site.keeper_of("a")
    device = site.other_than("a", holder)
    await site.publish("a", [b"on"], retained=True)
    await client.leave()
    for each in ("a", holder):
        await site.kill(each)
    await site.publish(device, [b""], retained=True)
    await site.stop(device)
    await site.boot(device, 4)
    assert await client.connect(device) is False
    await client.subscribe("t", 1)
    await site.boot(["a" if returns == "owner" else holder], 20)
    assert (client.got[0], client.got[-1]) == (b"on", b"")


@pytest.mark.slow
async def test_two_clients_are_told_apart_although_replicas_follow_their_epochs(site):
    await site.boot("abcd")
    await site.subscribed("a")
    await site.client().connect("b")
    await asyncio.sleep(5)
    assert site.sessions("a").duplicates == ("c on b",)


@pytest.mark.slow
@pytest.mark.parametrize("newer", [b"new", b""])
async def test_client_that_got_an_older_value_across_a_split_ends_with_the_newer_one(site, newer):
    await site.boot("ab")
    client = await site.subscribed("a")
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("b", [b"old"], retained=True)
    await site.publish("a", [newer], retained=True)
    for device in "ba":
        await client.leave()
        assert await client.connect(device)
        await asyncio.sleep(0.1)
    assert client.got == [newer, b"old"]
    await site.heal()
    assert client.got[-1] == newer


@pytest.mark.slow
async def test_owner_that_absorbs_its_incomplete_replica_awaits_nothing(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await site.publish("b", [b"0"])
    await site.kill("b")
    site.cut("a")
    await site.boot("b", 4)
    for device in "ba":
        await client.leave()
        assert await client.connect(device)
    await site.heal()
    assert (site.holders(), site.sessions("a").unmerged, site.lost("a")) == (["a"], (), [])


@pytest.mark.slow
async def test_messages_that_arrive_during_a_slow_migration_are_not_taken_again(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    old = client._wire
    client.vanish()
    end_delay = site.delay("c", "b")
    await site.publish("c", [b"late"])
    connecting = asyncio.ensure_future(client.connect("b"))
    await asyncio.sleep(4)
    await site.publish("a", [b"meanwhile"])
    await asyncio.gather(connecting, return_exceptions=True)
    await asyncio.sleep(2)
    assert await client.connect("b")
    end_delay()
    await asyncio.sleep(6)
    old.abort()
    await asyncio.sleep(3)
    assert (client.got, site.holders()) == ([b"late", b"meanwhile"], ["b"])


@pytest.mark.slow
async def test_acknowledgement_is_stored_by_the_time_that_a_global_id_would_be(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await site.publish("a", [b"0"])
    await asyncio.sleep(SAVE_S)
    await site.kill("a")
    await site.boot("a")
    assert site["a"].clients.sessions["c"].unacknowledged == 0
    assert client.got == [b"0"]


@pytest.mark.slow
@pytest.mark.parametrize("expiry_s", [None, 1000], ids=["MQTT 3.1.1", "MQTT 5"])
async def test_merge_drops_from_the_queue_what_the_client_has_had_on_the_other_side(site, expiry_s):
    await site.boot("ab")
    client = await site.subscribed("a", expiry_s=expiry_s)
    await client.leave()
    await site.publish("a", [b"value"], retained=True)
    await site.publish("a", numbers(0, 300))
    site.cut("a")
    await asyncio.sleep(3)
    assert await client.connect("a")
    await asyncio.sleep(1)
    await client.leave()
    client.got.clear()
    client.latency_s = 0.5
    assert await client.connect("b")
    await site.publish("b", [b"new"])
    await site.heal(30)
    assert client.got[-1] == b"new"
    assert len(client.got) < 100  # the windows before the merge


@pytest.mark.slow
@pytest.mark.parametrize("first_filter", ["t", "earlier"])
async def test_message_between_two_quick_subscriptions_is_not_taken_again(site, first_filter):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    device = await second_session(site, client, topic_filter=first_filter)
    if first_filter != "t":
        await asyncio.sleep(5)
        await client.subscribe("t", 1)
    await site.publish(device, [b"0"])
    await client.subscribe("u", 1)
    await site.heal(6)
    assert (client.got, site.holders()) == ([b"0"], [device])


@pytest.mark.slow
async def test_one_late_message_does_not_hide_what_was_acknowledged_after_it(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    site.cut("a")
    await asyncio.sleep(3)
    client.ignores = {packets.PUBLISH}
    await site.publish("a", [b"unacknowledged"])
    client.ignores = set()
    await site.publish("a", numbers(0, 5), each_s=0.1)
    await client.leave()
    assert await client.connect("b")
    await site.heal()
    assert client.got == [b"unacknowledged", *numbers(0, 5), b"unacknowledged"]


@pytest.mark.slow
async def test_message_that_the_source_had_and_that_arrives_during_the_transfer_comes_once(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    end_delay = site.delay("c", "b")
    await site.publish("c", [b"late"])
    asyncio.get_running_loop().call_later(REPEATS_S + 1, end_delay)
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert client.got == [b"late"]


@pytest.mark.slow
async def test_attempt_that_finds_no_session_does_not_end_the_wait_for_the_merge(site, monkeypatch):
    await site.boot("ab")
    client = await site.subscribed("a")
    site.cut("a")
    await asyncio.sleep(3)
    await site.publish("a", numbers(0, 5), each_s=0.1)
    await client.leave()
    assert await client.connect("b")
    run, attempts = SessionFetch.run, []

    async def find_nothing_at_first(self, *arguments):
        if self._request.merge is None or attempts:
            return await run(self, *arguments)
        attempts.append(self)
        await asyncio.sleep(0.5)  # repair brings the messages meanwhile
        asyncio.get_running_loop().call_later(0.2, site["a"].migration.directory.repeat, old.row)
        return None

    old = site["a"].migration.owner.sessions["c"]
    monkeypatch.setattr(SessionFetch, "run", find_nothing_at_first)
    await site.heal(6)
    assert (client.got, site.holders()) == (numbers(0, 5), ["b"])


@pytest.mark.slow
async def test_client_that_claims_its_session_after_an_upgrade_waits_for_the_merge(site):
    await site.boot("ab")
    client = site.client()
    await upgraded(site, "a", [client])
    site.cut("a")
    await site.kill("b")
    await site.boot("b", 4)
    site["b"].migration.replica_holder.remove(*site["b"].migration.replica_holder.replicas.values())
    assert await client.connect("b") is False
    await client.subscribe("t", 1)
    await site.publish("b", [b"new"])
    await client.leave()
    await site.heal()
    assert await client.connect("a")
    await asyncio.sleep(3)
    assert sorted(client.got) == [*numbers(0, 3), b"new"]


@pytest.mark.slow
async def test_resent_qos2_message_is_published_again_if_its_first_device_could_not_store_it(site):
    await site.boot("ab")
    watcher = await site.subscribed("a", 2, name="w", address="127.0.0.1")
    await watcher.leave()
    client, field = await site.subscribed("a", 1, "u"), packets.string_field("t")
    store = site["a"]._commits._store
    store._database.close()  # an unusable store has none open, and opens one at its next checkpoint
    store.unusable = "the disk is full"
    client.send(packets.publish_frame(4, field, b"x", 1))
    await asyncio.sleep(0.1)
    await client.leave()
    assert await client.connect("b")
    client.send(packets.publish_frame(4 | packets.FLAG_DUP, field, b"x", 1))
    await asyncio.sleep(0.1)
    assert client.answers.count(packets.PUBREC) == 1
    await site.kill("a")
    site.cut("a")
    await site.boot("a")
    await site.publish("a", [b"ends the stream of the last boot"], "v")
    await site.heal()
    assert await watcher.connect("a")
    await asyncio.sleep(1)
    assert watcher.got == [b"x"]
