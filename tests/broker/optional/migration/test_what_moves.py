"""Everything of a session moves with it: work queues, its will, its progress, and sessions from before an upgrade."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from flockmq_broker.server.admission.refused_rights import RefusedRights
from tests.broker.optional.migration.site import HERE, Refusal, numbers
from tests.broker.optional.migration.stories import upgraded

pytestmark = pytest.mark.virtual_time


@pytest.mark.slow
@pytest.mark.parametrize("where", ["replica holder", "other"])
async def test_jobs_of_an_absent_worker_outlast_its_device(site, where):
    await site.boot("abc")
    worker = await site.subscribed("a", topic_filter="$share/g/t")
    holder = site.keeper_of("a")
    device = holder if where == "replica holder" else site.other_than("a", holder)
    await site.publish("b", [b"done"])
    await asyncio.sleep(2)
    await worker.leave()
    await site.publish("b", numbers(0, 5))
    await site.kill("a")
    assert await worker.connect(device)
    await asyncio.sleep(15)
    assert (sorted(worker.got), site.lost(device)) == ([*numbers(0, 5), b"done"], [])


@pytest.mark.slow
async def test_new_replica_holder_gets_the_jobs_that_wait(site):
    await site.boot("abc")
    worker = await site.subscribed("a", topic_filter="$share/g/t")
    first = site.keeper_of("a")
    await worker.leave()
    await site.publish("a", numbers(0, 5))
    await site.kill(first)
    await asyncio.sleep(20)
    await site.kill("a")
    assert await worker.connect(site.other_than("a", first))
    await asyncio.sleep(15)
    assert sorted(worker.got) == numbers(0, 5)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("fate", ["runs", "is killed", "has it half open"])
@pytest.mark.parametrize("returns", [True, False])
async def test_return_to_another_device_ends_the_will_delay(site, fate, returns):
    await site.boot("ab")
    watcher = await site.subscribed("b", name="watcher")
    client = site.client(expiry_s=1000, will=("t", b"will", 1, False), will_delay_s=20)
    await client.connect("a")
    await asyncio.sleep(1)
    old = client._wire
    if fate == "is killed":
        await site.kill("a")
    elif fate == "runs":
        client.close()
    client.vanish()
    await asyncio.sleep(3)
    if returns:
        assert await client.connect("b")
        await client.leave()
    old.abort()
    await asyncio.sleep(150)
    assert watcher.got == [b"will"] * (not returns)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("replica_holder_restarts", [False, True])
async def test_progress_in_a_backlog_that_has_moved_outlasts_a_kill(site, replica_holder_restarts):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    await site.publish("a", numbers(0, 600))
    router = site["b"].clients.router
    router.limits = replace(router.limits, inflight_messages_max=1)
    client.latency_s = 0.005
    await client.connect("b")
    await asyncio.sleep(1)
    if replica_holder_restarts:
        await site.stop("a")
        await site.boot("a", 0)
    await asyncio.sleep(3)
    await site.kill("b")
    assert 300 < len(client.got) < 600
    await client.connect("a")
    await asyncio.sleep(3)
    assert list(dict.fromkeys(client.got)) == numbers(0, 600)
    assert len(client.got) < 600 + 50  # half a second of this client


@pytest.mark.slow
async def test_session_from_before_the_upgrade_follows_its_client(site):
    await site.boot("ab")
    client = site.client()
    await upgraded(site, "a", [client])
    assert await client.connect("b")
    await site.publish("a", [b"3"])
    await asyncio.sleep(1)
    assert (client.got, site.holders()) == (numbers(0, 4), ["b"])
    await site.kill("b")
    assert await client.connect("a")


@pytest.mark.slow
async def test_programs_from_before_the_upgrade_keep_their_own_sessions_under_one_id(site):
    await site.boot("ab")
    programs = {device: site.client(address=HERE) for device in "ab"}
    for device, program in programs.items():
        await upgraded(site, device, [program])
    await asyncio.sleep(3)
    for device, program in programs.items():
        assert await program.connect(device)
    await asyncio.sleep(1)
    assert [len(each.got) for each in programs.values()] == [6, 3]
    assert site.replicas() == {}


@pytest.mark.slow
async def test_jobs_of_an_abandoned_connection_go_to_the_worker_where_it_is_now(site):
    await site.boot("ab")
    worker = await site.subscribed("a", topic_filter="$share/g/t")
    await asyncio.sleep(2)
    worker.vanish()
    await site.publish("a", numbers(0, 3))
    assert await worker.connect("b")
    await asyncio.sleep(10)
    assert sorted(worker.got) == numbers(0, 3)


@pytest.mark.slow
async def test_session_from_before_the_upgrade_merges_into_one_that_began_meanwhile(site):
    await site.boot("ab")
    client = site.client()
    site["a"].clients.router.migration = None
    await client.connect("a")
    await client.subscribe("t", 1)
    await client.leave()
    await site.publish("a", [b"0"])
    await site.stop("a")
    assert await client.connect("b") is False
    await site.boot("a", 70)
    assert (client.got, site.holders()) == ([b"0"], ["b"])


@pytest.mark.slow
async def test_worker_without_the_right_to_read_destroys_no_jobs(site):
    await site.boot("ab")
    barred = await site.subscribed("a", topic_filter="$share/g/t", name="barred")
    worker = await site.subscribed("b", topic_filter="$share/g/t")
    rules = SimpleNamespace(is_asking=False, receive_decision=lambda *_: False, close=lambda: None)
    rules.refused = RefusedRights()
    site["a"].clients.sessions["barred"].access = rules
    await asyncio.sleep(2)
    await site.publish("a", numbers(0, 10))
    await asyncio.sleep(5)
    assert (barred.got, sorted(worker.got)) == ([], numbers(0, 10))


async def test_abandoned_session_makes_room_for_the_filters_of_one_that_arrives(site):
    await site.boot("ab")
    site["b"].migration.accepts_replicas = False
    client, abandoned = await site.subscribed("a"), site.client("abandoned", HERE)
    await abandoned.connect("b")
    for name in "uvw":
        await abandoned.subscribe(name, 1)
    await abandoned.leave()
    router = site["b"].clients.router
    router.limits = replace(router.limits, subscriptions_max=3)
    assert await client.connect("b")
    assert site.holders("abandoned") == []


@pytest.mark.parametrize("window", [1, 4])
async def test_worker_at_qos_2_gets_its_next_job_as_soon_as_its_window_has_room(site, window):
    await site.boot("a")
    router = site["a"].clients.router
    router.limits = replace(router.limits, inflight_messages_max=window)
    worker = await site.subscribed("a", 2, "$share/g/t")
    await site.publish("a", numbers(0, 20), qos=2)
    await asyncio.sleep(0.4)
    assert worker.got == numbers(0, 20)


async def moved_without_client(site, will_delay_s, *, is_half_open=False):
    """Let a session migrate from a to b after b has refused its client. Return a watcher of its will."""
    await site.boot("abc")
    watcher = await site.subscribed("a", name="watcher")
    client = site.client(expiry_s=1000, will=("t", b"will", 1, False), will_delay_s=will_delay_s)
    await client.connect("a")
    if not is_half_open:
        client.close()
    client.vanish()
    end_delay = site.delay("c", "b")
    await site.publish("c", [b"slows the migration"], "u")
    with pytest.raises(Refusal):
        await client.connect("b")
    end_delay()
    await asyncio.sleep(3)
    if is_half_open:
        site["a"].clients.sessions["c"].output.close("the keep-alive has passed")
    await asyncio.sleep(3)
    assert site.holders() == ["b"]
    return watcher


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("delay_s", "is_half_open"), [(20, False), (20, True), (0, True)])
async def test_will_stays_due_if_the_session_moves_after_its_client_was_refused(
    site, delay_s, is_half_open
):
    watcher = await moved_without_client(site, delay_s, is_half_open=is_half_open)
    assert watcher.got == [b"will"] * (not delay_s)
    await asyncio.sleep(30)
    assert watcher.got == [b"will"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("device", "restarts"), [("a", False), ("b", False), ("c", False), ("b", True)]
)
async def test_refused_client_that_returns_to_any_device_cancels_its_will(site, device, restarts):
    watcher = await moved_without_client(site, 30)
    if restarts:
        await site.stop("b")
        await site.boot("b", 4)
    assert await site.client(expiry_s=1000).connect(device)
    await asyncio.sleep(40)
    assert watcher.got == []


@pytest.mark.slow
async def test_will_stays_due_if_its_device_first_hears_of_the_moved_sessions_replica(site):
    site.edges = [("a", "c"), ("b", "c")]
    await site.boot("abc", wait_s=4)
    watcher = await site.subscribed("a", name="watcher")
    client = site.client(expiry_s=1000, will=("t", b"will", 1, False), will_delay_s=20)
    await client.connect("a")
    client.close()
    end_delay = site.delay("c", "b")
    await site.publish("c", [b"slows the migration"], "u")
    with pytest.raises(Refusal):
        await client.connect("b")
    hear_owner = site.delay("b", "a")
    end_delay()
    await asyncio.sleep(5)
    assert site.holders() == ["b"]
    hear_owner()
    await asyncio.sleep(60)
    assert watcher.got == [b"will"]


@pytest.mark.long
async def test_unclaimed_session_that_has_moved_without_its_client_is_absorbed(site):
    await site.boot("abc")
    client = site.client()
    await upgraded(site, "a", [client])
    end_delay = site.delay("c", "b")
    await site.publish("c", [b"slows the migration"], "u")
    with pytest.raises(Refusal):
        await client.connect("b")
    assert await client.connect("a")
    site.cut("b")
    end_delay()
    await asyncio.sleep(5)
    assert sorted(site.holders()) == ["a", "b"]
    await site.heal(70)
    assert site.holders() == ["a"]
