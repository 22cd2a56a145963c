"""A session moves between devices that run."""

import asyncio
import io
import time
from dataclasses import replace

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.mesh.lifecycle.forgetting import forget_departed
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.users_file import User
from flockmq_broker.server.admission.admitted_client import AdmittedClient
from flockmq_broker.storage.delivery_log.losses import LossCause
from tests.broker.optional.migration.site import HERE, Refusal, numbers


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_client_goes_from_device_to_device_and_gets_each_message_once(site):
    site.edges = ["ab", "bc"]
    await site.boot("abc")
    client = await site.subscribed("a", 2)
    streams = [site.publish(n, numbers(0, 150, n.encode()), qos=2, each_s=0.02) for n in "ac"]
    publishing = asyncio.gather(*streams)
    for device in "cbacab":
        await asyncio.sleep(0.3)
        await client.leave()
        assert await client.connect(device)
    await publishing
    await asyncio.sleep(1)
    for origin in (b"a", b"c"):
        assert [each for each in client.got if each[:1] == origin] == numbers(0, 150, origin)
    assert site.holders() == ["b"]
    assert list(site.replicas().values()) == [[0]]
    assert [site.lost(name) for name in "abc"] == [[], [], []]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_backlog_of_queue_and_log_comes_before_live_messages_and_outlasts_a_kill(site):
    await site.boot("ab")
    router = site["a"].clients.router
    router.limits = replace(router.limits, queue_messages_max=100)
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 2500))
    assert site["a"].clients.sessions["c"].cursor.waiting == 2500
    live = asyncio.create_task(site.publish("a", numbers(2500, 2600), each_s=0.002))
    client.ignores = {packets.PUBLISH}
    assert await client.connect("b")
    await live
    await site.kill("b")
    await site.boot("b")
    client.got, client.ignores = [], set()
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert client.got == numbers(0, 2600)
    assert site.holders() == ["b"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_what_was_in_flight_keeps_its_packet_id_and_its_state(site):
    await site.boot("abc")
    client = await site.subscribed("a", 2)
    client.ignores = {packets.PUBREL}
    await site.publish("a", [b"received"], qos=2)
    client.ignores = {packets.PUBLISH}
    await site.publish("a", [b"once"], qos=2)
    await site.publish("a", [b"again"])
    own = packets.encode_publish("own", b"x", 2, packet_id=9)
    heard = await site.subscribed("c", 2, "own", name="listener")
    client.send(own)
    await asyncio.sleep(0.1)
    sent, client.packets, client.ignores = client.packets[1:], [], set()
    assert await client.connect("b")
    client.send(own + packets.encode_ack(packets.PUBREL, 9))
    await asyncio.sleep(0.1)
    assert client.packets == [(flags | packets.FLAG_DUP, *rest) for flags, *rest in sent]
    assert (client.got, client.unreleased) == ([b"received", b"once", b"again", b"again"], set())
    assert heard.got == [b"x"]
    assert client.answers.count(packets.PUBREC) == 2


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_options_properties_and_expiry_of_mqtt5_move(site):
    await site.boot("ab")
    client = site.client(expiry_s=100)
    await client.connect("a")
    await client.subscribe("t", 1, [(properties.SUBSCRIPTION_ID, 5)])
    await client.leave()
    for payload, seconds in ((b"short", 5), (b"long", 60)):
        await site.publish("b", [payload], properties=b"\2" + seconds.to_bytes(4, "big"))
    await asyncio.sleep(10)
    assert await client.connect("b")
    await site.publish("a", [b"live"])
    (*_, payload, _, values), (*_, live) = client.packets
    assert (payload, values[1:], live) == (b"long", [(11, 5)], [(11, 5)])
    assert values[0] in {(properties.MESSAGE_EXPIRY, 50), (properties.MESSAGE_EXPIRY, 49)}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_devices_that_deliver_in_different_orders_neither_lose_nor_repeat(site):
    await site.boot("abxy")
    client = await site.subscribed("a")
    ends = site.delay("y", "a"), site.delay("x", "b")
    await site.publish("x", [b"x1"])
    await site.publish("y", [b"y1"])
    assert client.got == [b"x1"]
    moving = asyncio.create_task(client.connect("b"))
    for end in reversed(ends):
        await asyncio.sleep(0.2)
        end()
    assert await moving
    await asyncio.sleep(1)
    assert client.got == [b"x1", b"y1"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_is_behind_the_session_repeats_nothing(site):
    await site.boot("abx")
    client = await site.subscribed("a")
    await site.publish("x", numbers(1, 4))
    end = site.delay("x", "b")
    await site.publish("x", numbers(4, 6))
    asyncio.get_running_loop().call_later(0.5, end)
    assert await client.connect("b")
    await site.publish("x", [b"6"])
    assert client.got == numbers(1, 7)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_older_value_that_only_the_new_device_delivers_does_not_follow_the_newer(site):
    await site.boot("abxyz")
    client = await site.subscribed("a")
    holds_the_cut = site.delay("z", "a")
    await site.publish("z", [b""], "other")
    moving = asyncio.create_task(client.connect("b"))
    await asyncio.sleep(0.2)
    late = site.delay("x", "a")
    await site.publish("x", [b"on"], retained=True)
    await site.publish("y", [b"off"], retained=True)
    late()
    holds_the_cut()
    assert await moving
    await asyncio.sleep(1)
    assert client.got == [b"off"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_programs_of_the_devices_keep_their_own_sessions_under_one_id(site):
    await site.boot("ab")
    local = await site.subscribed("a", address=HERE)
    await local.leave()
    assert await site.client().connect("b") is False
    await site.subscribed("b", name="d")
    assert await site.client("d", HERE).connect("a") is False
    await asyncio.sleep(2)
    assert site.holders("c") == site.holders("d") == ["a", "b"]
    assert await local.connect("a")


@pytest.mark.parametrize("address", ["127.0.0.1", "::ffff:127.0.0.1"])
@pytest.mark.virtual_time
async def test_programs_that_connect_to_their_machines_name_keep_their_sessions(site, address):
    """Debian gives that name the address 127.0.1.1, and connections to it come from 127.0.0.1."""
    await site.boot("ab")
    program = await site.subscribed("a", address=address)
    await program.leave()
    await site.publish("a", [b"0"])
    assert await site.client(address=address).connect("b") is False
    assert await program.connect("a")
    await asyncio.sleep(0.1)
    assert program.got == [b"0"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_two_machines_with_one_id_each_keep_their_session_and_are_named(site):
    await site.boot("ab")
    one, other = await site.subscribed("a"), site.client(address="192.0.2.8")
    await other.connect("b")
    await other.subscribe("u", 1)
    await asyncio.sleep(3)
    for client, device in ((one, "a"), (other, "b")):
        await client.leave()
        await site.publish("a", [device.encode()], "u")
        assert await client.connect(device)
    await asyncio.sleep(1)
    assert (one.got, other.got) == ([], [b"a", b"b"])
    assert (site.sessions("a").duplicates, site.sessions("b").duplicates) == (
        ("c on b",),
        ("c on a",),
    )


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_client_that_leaves_its_old_connection_open_goes_on_and_that_session_ends_with_it(
    site,
):
    await site.boot("ab")
    client = await site.subscribed("a")
    old = client._wire
    client.vanish()
    await site.publish("b", [b"0"])
    assert await client.connect("b")
    await asyncio.sleep(5)
    assert (client.got, site.holders()) == ([b"0"], ["a", "b"])
    old.abort()
    await asyncio.sleep(1)
    assert site.holders() == ["b"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_two_programs_of_one_machine_with_one_id_both_stay_connected(site):
    await site.boot("ab")
    one, other = await site.subscribed("a"), site.client()
    assert await other.connect("b")
    await asyncio.sleep(3)
    for client, device in ((one, "a"), (other, "b")):
        assert client.device == device
        await client.leave()
    await site.publish("a", [b"0"])
    assert await one.connect("a")
    assert await other.connect("b")
    await asyncio.sleep(0.1)
    assert one.got == other.got == [b"0"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_connection_that_no_longer_answers_gives_way_and_no_will_is_published(site):
    await site.boot("ab")
    client = await site.subscribed("a", will=("t", b"will", 1, False))
    client.vanish()
    client.address = "192.0.2.8"
    await site.publish("b", [b"0"])
    began_s = time.monotonic()
    assert await client.connect("b")
    assert time.monotonic() - began_s < 2
    await asyncio.sleep(5)
    assert client.got == [b"0"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_clean_start_elsewhere_ends_the_session_and_its_copy(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    assert await client.connect("b", clean=True) is False
    await client.leave()
    assert (site.holders(), site.replicas()) == ([], {})
    assert await client.connect("c") is False


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_session_that_has_expired_is_gone_everywhere(site):
    await site.boot("ab")
    client = await site.subscribed("a", expiry_s=5)
    await client.leave()
    await asyncio.sleep(6)
    assert (site.holders(), site.replicas()) == ([], {})
    assert await client.connect("b") is False
    assert site.lost("b") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("admitted", "moves"),
    [
        (AdmittedClient(user=User("ann", Role.OPERATOR)), True),
        (AdmittedClient(user=User("ann", Role.VIEWER)), False),
        (AdmittedClient(user=User("bob", Role.OPERATOR)), False),
        (AdmittedClient(plugin_user="ann"), False),
        (AdmittedClient(), False),
    ],
)
@pytest.mark.virtual_time
async def test_session_reaches_only_the_same_user_with_the_same_role(site, admitted, moves):
    await site.boot("ab")
    for name, client in (("a", AdmittedClient(user=User("ann", Role.OPERATOR))), ("b", admitted)):
        site[name].clients._authenticator.admit = lambda *_, who=client: asyncio.sleep(0, who)
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", [b"0"])
    assert await client.connect("b") is moves
    await asyncio.sleep(0.1)
    assert client.got == [b"0"] * moves
    assert site.holders("c@user:ann")[0] == "ab"[moves]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_messages_that_stay_on_their_device_are_not_handed_out_but_named(site):
    await site.boot("ab")
    client = await site.subscribed("a", topic_filter="#")
    await client.leave()
    await site.publish("a", [b"secret"], "local/x")
    await site.publish("b", [b"secret"], "local/x")
    await site.publish("a", [b"{}"], "flock/v1/home/call/a/open/a/1")
    await site.publish("a", [b"for all"])
    assert await client.connect("b")
    await asyncio.sleep(1)
    assert client.got == [b"for all"]
    assert site.lost("b") == [(2, LossCause.STAYED)]


@pytest.mark.virtual_time
async def test_session_that_subscribes_below_local_stays(site):
    await site.boot("ab")
    client = await site.subscribed("a", topic_filter="local/#")
    await client.leave()
    assert await client.connect("b") is False
    assert await client.connect("a")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_member_of_a_shared_subscription_moves(site):
    await site.boot("ab")
    client = await site.subscribed("a", topic_filter="$share/g/t")
    await client.leave()
    await site.publish("a", numbers(0, 3))
    assert await client.connect("b")
    await asyncio.sleep(15)
    await site.publish("a", [b"3"])
    await asyncio.sleep(1)
    assert sorted(client.got) == numbers(0, 4)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_without_room_refuses_the_client_and_the_session_stays_whole(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", [b"0"])
    router = site["b"].clients.router
    router.limits = replace(router.limits, subscriptions_max=1)
    with pytest.raises(Refusal, match="3"):
        await client.connect("b")
    assert await client.connect("a")
    await asyncio.sleep(0.1)
    assert client.got == [b"0"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_with_a_full_disk_takes_no_session_away(site):
    def fail(*_, **__):
        raise StoreFailed("the disk is full")

    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", [b"0"])
    site["b"]._commits._store.commit = fail
    with pytest.raises(Refusal, match="3"):
        await client.connect("b")
    assert site.holders() == ["a"]
    await site.kill("a")
    assert await client.connect("b")  # now there is nothing to lose
    await asyncio.sleep(0.1)
    assert client.got == [b"0"]


@pytest.mark.slow
@pytest.mark.parametrize("step_s", [-86_400, 86_400])
@pytest.mark.virtual_time
async def test_clocks_that_jump_change_nothing(site, step_s):
    await site.boot("abx")
    client = await site.subscribed("a")
    for number, device in enumerate("bab"):
        await client.leave()
        for name, step in (("x", step_s), (device, -step_s)):
            wall_ms = int((time.time() + step * (number + 1)) * 1000)
            site[name]._mesh.set_wall_clock(wall_ms, time.monotonic_ns(), synchronised=True)
        await site.publish("x", [b"%d" % number])
        assert await client.connect(device)
        await asyncio.sleep(0.5)
        assert site.holders() == [device]
    assert client.got == numbers(0, 3)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_site_without_such_clients_sends_nothing_about_sessions(site):
    await site.boot("ab", 0)
    await site.subscribed("b", address=HERE)
    await site.client("clean").connect("b", clean=True)
    await asyncio.sleep(5)
    assert "delivered" not in site["a"].statistics().mesh.counters


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_programs_hear_nothing_of_it_and_visitors_keep_no_copies(site):
    await site.boot("av")
    heard = []
    site["a"].subscribe(heard.extend)
    site["v"].migration.accepts_replicas = False
    await site.subscribed("a")
    assert site.replicas() == {}
    await site.boot("b")
    assert (site.replicas(), heard) == ({"b": [0]}, [])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_status_shows_the_copies_and_what_waits_in_them(site):
    def status(name):
        out, report = io.StringIO(), node_report(site[name].statistics(), 1.0)
        render(msgspec.convert(report, DeviceReport), Console(file=out, width=300))
        return out.getvalue()

    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", [b"0"])
    await asyncio.sleep(1)
    assert "sessions that can move: 1, 1 with a copy on b\n" in status("a")
    assert "waiting for copy of c at a: 1 message," in status("b")
    assert "copies of neighbours' sessions: 1\n" in status("b")
    await site.kill("b")
    await asyncio.sleep(0.1)
    assert "sessions that can move: 1, none with a copy\n" in status("a")


@pytest.mark.slow
@pytest.mark.parametrize("forgets", "ab")
@pytest.mark.virtual_time
async def test_migration_does_not_wait_for_a_stream_that_a_device_has_forgotten(
    site, monkeypatch, forgets
):
    await site.boot("abx")
    await site.publish("x", [b"long ago"], "u")
    await site.stop("x")
    client, state = await site.subscribed("a"), site[forgets]._mesh._state
    with monkeypatch.context() as patch:
        patch.setattr(type(state.departures), "choose", lambda *_: ["x"])
        assert forget_departed(state, time.monotonic_ns()) == ["x"]
    began_s = time.monotonic()
    assert await client.connect("b")
    assert time.monotonic() - began_s < 1


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_catches_up_after_its_start_waits_for_the_directory(site):
    await site.boot("abc")
    client = await site.subscribed("a")
    device = site.other_than("a", site.keeper_of("a"))
    await site.stop(device)
    await site.boot(device, 0)
    ends = [site.delay(origin, device) for origin in "abc" if origin != device]
    with pytest.raises(Refusal):
        await client.connect(device)
    for end in ends:
        end()
    assert await client.connect(device)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_is_stopping_takes_no_session(site):
    """It would offer that session to nobody, so the client would find an older one, or none."""
    await site.boot("abc")
    client = await site.subscribed("a")
    await client.leave()
    device = site.other_than("a", site.keeper_of("a"))
    site[device].migration.owner.is_leaving = True
    with pytest.raises(Refusal):
        await client.connect(device)
    await asyncio.sleep(1)
    assert site.holders() == ["a"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_restarted_device_waits_for_the_lists_of_devices_two_hops_away(site):
    site.edges = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("a", "e")]
    await site.boot("abcde", 3)
    client = await site.subscribed("a")
    await client.leave()
    await asyncio.sleep(2)
    holder = site.keeper_of("a")
    device = "d" if holder == "b" else "c"
    await site.stop(device)
    await site.boot(device, 0)
    for origin in ("a", holder):
        site.delay(origin, device)
    with pytest.raises(Refusal):
        await client.connect(device)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_has_caught_up_once_refuses_nobody_over_a_later_lag(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.stop("a")
    await site.boot("a", 4)
    site.delay("b", "a")
    await site.publish("b", [b"x"], "unrelated")
    await asyncio.sleep(3)
    assert await client.connect("a")
