"""A session goes on from its copy, since its device was killed, stopped or cut off."""

import asyncio
import shutil
import time
from dataclasses import replace

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.optional.migration.limits import CALL_S, FETCHES_MAX
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from tests.broker.optional.migration.site import Refusal, numbers


def target(site, where):
    """Return the keeper of a's copies, or a device that has nothing of them."""
    replica_holder = site.keeper_of("a")
    return replica_holder if where == "keeper" else site.other_than("a", replica_holder)


def without_repeats(payloads):
    return list(dict.fromkeys(payloads))


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("where", "qos", "is_silent"), [("keeper", 1, False), ("other", 2, True)])
@pytest.mark.virtual_time
async def test_kill_loses_nothing_and_repeats_less_than_a_second(site, where, qos, is_silent):
    await site.boot("abc")
    client, device = await site.subscribed("a", qos), target(site, where)
    publishing = asyncio.create_task(site.publish("b", numbers(0, 100), qos=2, each_s=0.05))
    await asyncio.sleep(3.1)
    assert site[site.keeper_of("a")].clients.log.entries.end == 1  # the disk has got nothing
    await site.kill("a", is_silent=is_silent)
    began_s = time.monotonic()
    assert await client.connect(device)
    assert time.monotonic() - began_s < 2
    await publishing
    assert without_repeats(client.got) == numbers(0, 100)
    assert len(client.got) <= 100 + 20
    assert site.lost(device) == []


@pytest.mark.slow
@pytest.mark.parametrize(("where", "qos"), [("keeper", 2), ("other", 1)])
@pytest.mark.virtual_time
async def test_stop_repeats_nothing(site, where, qos):
    await site.boot("abc")
    client, device = await site.subscribed("a", qos), target(site, where)
    publishing = asyncio.create_task(site.publish("b", numbers(0, 120), qos=2, each_s=0.001))
    await asyncio.sleep(0.04)
    stopping = asyncio.create_task(site.stop("a"))
    while client.device:
        await asyncio.sleep(0.001)
    assert await client.connect(device)
    await asyncio.gather(publishing, stopping, asyncio.sleep(0.5))
    assert client.got == numbers(0, 120)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_stop_hands_over_what_the_client_has_not_acknowledged(site):
    await site.boot("ab")
    client = await site.subscribed("a", 2)
    client.ignores = {packets.PUBLISH}
    await site.publish("a", numbers(0, 3), qos=2)
    await site.stop("a")
    await site.stop("b")
    await site.boot("b")
    client.ignores = set()
    assert await client.connect("b")
    await site.publish("b", [b"3"], qos=2)
    assert (client.got, client.unreleased, site.lost("b")) == (numbers(0, 4), set(), [])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_packet_ids_that_a_killed_device_left_in_use_swallow_no_message(site):
    await site.boot("ab")
    client = await site.subscribed("a", 2)
    client.ignores = {packets.PUBREL}
    await site.publish("b", numbers(0, 5), qos=2)
    await asyncio.sleep(1)
    await site.kill("a")
    used, client.packets, client.ignores = set(client.unreleased), [], set()
    await site.publish("b", numbers(5, 10), qos=2)
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert without_repeats(client.got) == numbers(0, 10)
    assert len(used) == 5
    assert not used & {packet[3] for packet in client.packets}
    assert client.unreleased == set()  # or these ids would swallow messages after 30,000 others


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_absent_client_finds_its_backlog_after_the_whole_site_lost_power(site):
    await site.boot("ab")
    client = site.client()
    await client.connect("a")
    await client.subscribe("t", 1)
    await site.publish("a", numbers(0, 5))
    await client.leave()
    await site.publish("a", numbers(5, 10))
    await asyncio.sleep(1)
    (waiting,) = site["b"].statistics().broker.log.waiting
    assert (waiting.kind, waiting.name, waiting.messages) == (CursorKind.COPY, "of c at a", 5)
    await site.kill("a")
    await site.kill("b")
    await site.boot("b", 0)
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert (client.got, site.lost("b")) == (numbers(0, 10), [])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_kill_in_the_middle_of_a_long_backlog_repeats_a_small_part(site):
    await site.boot("ab")
    router = site["a"].clients.router
    router.limits = replace(router.limits, queue_messages_max=100, inflight_messages_max=1)
    client = await site.subscribed("a")
    await client.leave()
    for first in range(0, 1500, 50):
        await site.publish("b", numbers(first, first + 50))
        await asyncio.sleep(0.3)
    await client.connect("a")
    await asyncio.sleep(2.4)
    await site.kill("a")
    assert 1000 < len(client.got) < 1500
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert without_repeats(client.got) == numbers(0, 1500)
    assert len(client.got) < 1500 + 500  # a second of this client


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_another_neighbour_gets_the_backlog_if_the_keeper_is_lost(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 5))
    device = target(site, "other")
    await site.kill(site.keeper_of("a"))
    await asyncio.sleep(12)
    await site.kill("a")
    assert await client.connect(device)
    await asyncio.sleep(0.1)
    assert client.got == numbers(0, 5)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_stops_right_after_its_keeper_hands_over_to_another(site):
    await site.boot("abc")
    client, device = await site.subscribed("a"), target(site, "other")
    await site.stop(site.keeper_of("a"))
    await site.publish("a", [b"0"])
    await site.stop("a")
    await site.publish(device, [b"1"])
    assert await client.connect(device)
    await asyncio.sleep(0.1)
    assert client.got == numbers(0, 2)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_new_device_takes_a_session_at_once_although_nobody_has_the_history(site):
    await site.boot("ax")
    client = await site.subscribed("a")
    await site.publish("x", [b"0"])
    await site.kill("x")
    await client.leave()
    await site.stop("a")
    await site.boot("ab", 4)
    began_s = time.monotonic()
    assert await client.connect("b")
    assert time.monotonic() - began_s < 0.5
    assert site.lost("b") == []


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_stale_device_that_returns_drops_its_session_and_can_get_it_back(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await site.kill("a")
    assert await client.connect("b")
    await client.subscribe("u", 1)
    await site.publish("b", numbers(0, 3))
    await client.leave()
    await site.boot("a", 0)
    assert await client.connect("a")
    await site.publish("b", [b"3"], "u")
    await asyncio.sleep(1)
    assert (client.got, site.holders()) == (numbers(0, 4), ["a"])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_clean_start_while_the_device_is_dead_holds_when_it_returns(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await site.kill("a")
    await client.connect("b", clean=True)
    await client.leave()
    await site.stop("b")
    await site.boot("ab", 0)
    assert await client.connect("a") is False


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_clean_start_does_not_wait_for_a_session_that_is_on_its_way(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    site["a"].migration._transfer_source.continue_transfer = lambda *_: asyncio.Event().wait()
    with pytest.raises(Refusal, match="3"):
        await client.connect("b")
    began_s = time.monotonic()
    assert await client.connect("b", clean=True) is False
    assert time.monotonic() - began_s < 0.1
    await client.leave()
    assert (site.holders(), site.replicas(), site["b"].clients.trie.count) == ([], {}, 0)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_session_expires_although_its_device_is_dead(site):
    await site.boot("abc")
    client, device = await site.subscribed("a", expiry_s=5), target(site, "other")
    replica_holder = site.keeper_of("a")
    await site.kill("a")
    await site.publish(device, numbers(0, 2))
    await asyncio.sleep(6)
    assert site.lost(replica_holder) == [(2, LossCause.EXPIRED)]
    assert not site[replica_holder].clients.router.counters.last_dropped_offline, "it is no problem"
    assert await client.connect(device) is False
    assert (site.lost(device), site.holders()) == ([], [device])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_split_network_serves_the_client_on_both_sides_and_one_session_is_left(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await site.publish("a", [b"before"])
    await asyncio.sleep(1)
    site.cut("a")
    for device in "ba":
        assert await client.connect(device)
        await site.publish(device, [device.encode()])
        await asyncio.sleep(3)
    await client.leave()
    await site.heal()
    assert site.holders() == ["a"]
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert client.got == [b"before", b"b", b"a"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_two_clients_that_got_one_session_in_a_split_both_go_on(site):
    await site.boot("ab")
    one, other = await site.subscribed("a"), site.client(address="192.0.2.8")
    site.cut("a")
    assert await other.connect("b")
    await asyncio.sleep(3)
    await site.heal(8)
    await site.publish("a", [b"0"])
    assert (one.got, other.got) == ([b"0"], [b"0"])
    lines = {site[name].migration.owner.sessions["c"].name.line for name in "ab"}
    assert len(lines) == 2
    assert site.replicas().keys() == {"a", "b"}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_what_a_device_has_given_up_comes_from_the_copy(site, monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.tables.log.LOG_BUNDLES_MAX", 10)
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.kill("a")
    await site.publish("b", numbers(0, 40), each_s=0.01)
    await site.boot("a", 20)
    assert site["a"].statistics().gaps
    assert await client.connect("a")
    await site.publish("b", [b"40"])
    assert (client.got, site.holders()) == (numbers(0, 41), ["a"])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_clients_do_not_queue_for_a_keeper_that_is_lost_after_a_gap(site):
    await site.boot("ab")
    clients = [site.client(f"c{number}") for number in range(2 * FETCHES_MAX + 1)]
    for client in clients:
        await client.connect("a")
        client.close()
    await asyncio.sleep(1)
    await site.kill("b", is_silent=True)
    site["a"]._problems.gaps += 1
    await asyncio.sleep(CALL_S + 1)
    assert await clients[-1].connect("a")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_copy_whose_log_has_lost_messages_says_how_many_and_from_when(site):
    await site.boot("abc")
    client, device = await site.subscribed("a"), target(site, "other")
    await client.leave()
    await site.publish("a", numbers(0, 10), each_s=0.1)
    replica_holder = site[site.keeper_of("a")]
    (copy,) = replica_holder.migration.replica_holder.replicas.values()
    await copy.cursor.skip_to(copy.cursor.position + 4, LossCause.LOG_FULL)
    (first,) = replica_holder.clients.log.losses
    await site.kill("a")
    assert await client.connect(device)
    await asyncio.sleep(0.1)
    assert (client.got, site.lost(device)) == (numbers(4, 10), [(4, LossCause.NOT_IN_COPY)])
    (named,) = site[device].clients.log.losses
    assert (named.from_ms, named.to_ms) == (first.from_ms, first.to_ms)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_copy_that_was_killed_with_messages_in_memory_says_that_some_may_be_missing(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await site.publish("b", [b"0"])
    await site.kill("b")
    await site.kill("a")
    await site.boot("b")
    assert await client.connect("b")
    assert (site.lost("b"), site.sessions("b").unmerged) == ([], ("c on a",))
    shutil.rmtree(site.folder / "a")
    await site.boot("a", 3)
    assert (site.lost("b"), site.sessions("b").unmerged) == ([(0, LossCause.NOT_IN_COPY)], ())


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_client_whose_session_nobody_can_give_is_told_so_and_gets_its_messages_late(site):
    await site.boot("abc")
    client, device = await site.subscribed("a"), target(site, "other")
    await client.leave()
    await site.publish("a", [b"0"])
    site.cut(device)
    with pytest.raises(Refusal, match="3"):  # its neighbours may only be slow
        await client.connect(device)
    await asyncio.sleep(6)
    assert await client.connect(device) is False
    assert (site.lost(device), site.sessions(device).unmerged) == ([], ("c on a",))
    await site.heal()
    assert (client.got, site.holders(), site.sessions(device).unmerged) == ([b"0"], [device], ())


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_devices_that_know_nothing_of_moving_pass_it_on_and_keep_no_copy(site):
    site.edges = ["ao", "ob"]
    await site.boot("aob")
    site["o"].clients.router.migration = None
    client = await site.subscribed("a")
    await asyncio.sleep(4)
    await client.leave()
    await site.publish("o", [b"0"])
    assert (site.keeper_of("a"), site.replicas()) == ("", {})
    assert await client.connect("b")
    await site.publish("a", [b"1"])
    assert client.got == numbers(0, 2)
    assert await client.connect("o") is False


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_is_killed_before_it_claims_a_session_drops_it_when_it_returns(site):
    await site.boot("abc")
    client, device = await site.subscribed("a"), target(site, "other")
    await client.leave()
    site[device].migration._host.saved = asyncio.Event().wait
    with pytest.raises(Refusal, match="3"):
        await client.connect(device)
    await site.kill(device)
    await site.boot(device, 3)
    assert site.holders() == ["a"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("first", "ab")
@pytest.mark.virtual_time
async def test_kill_repeats_nothing_that_a_slow_client_acknowledged_a_second_before(site, first):
    await site.boot("ab")
    client = await site.subscribed(first)
    client.ignores = {packets.PUBLISH}
    await site.publish("b", numbers(0, 4), each_s=0.01)
    client.got = []
    assert await client.connect("a")
    await asyncio.sleep(0.5)
    for packet in client.packets[:2]:
        client.send(packets.encode_ack(packets.PUBACK, packet[3]))
    await asyncio.sleep(1)
    await site.kill("a")
    assert await client.connect("b")
    await asyncio.sleep(0.1)
    assert client.got[4:] == numbers(2, 4)
