"""A job of a work queue reaches a member that may read it, whichever members may not."""

import asyncio

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mqtt import packets
from flockmq_broker.security.users.users_file import Users, UsersAt, change_users
from flockmq_broker.server.clients.shared_subscriptions.registry import ALONE_S
from tests.broker.optional.migration.site import Site, numbers
from tests.support.users import MOSQUITTO_7, MOSQUITTO_PASSWORD, written
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

GROUP = "$share/g/jobs/#"
RED, BLUE = "jobs/red", "jobs/blue"
JOBS = numbers(0, 30)
QUIET_S = 25.0
"""Time in which the devices have settled what becomes of a job that is refused."""


class Workshop(Site):
    """A site whose users may read the jobs of one colour."""

    def __init__(self, folder):
        super().__init__(folder)
        self.users = lambda: UsersAt(Users(folder / "users"))
        self.grant(red=RED, blue=BLUE)

    def grant(self, **topics):
        """Replace all users and their rights. The others count as removed on purpose."""
        users = [f"{user}:{MOSQUITTO_7}" for user in topics]
        rules = [f"user {user}\ntopic read {topic}" for user, topic in topics.items()]
        written(self.folder / "users", *users, "[acl]", *rules)
        with change_users(self.folder / "users") as content:
            content.removed = sorted({"red", "blue", "other"} - topics.keys())
        for node in self.nodes.values():
            node.clients.reload_users()

    async def worker(self, device, user, qos=1, name="w"):
        login = user, MOSQUITTO_PASSWORD
        return await self.subscribed(device, qos, GROUP, name=name, login=login)

    def held(self):
        return sum(
            node.clients.shared_subscriptions._total.messages for node in self.nodes.values()
        )

    def dropped(self):
        return sum(node.clients.counters.dropped_offline for node in self.nodes.values())


@pytest.fixture
async def shop(tmp_path, caplog):
    shop = Workshop(tmp_path)
    yield shop
    await shop.close()
    assert [each for each in caplog.get_records("call") if each.levelname == "ERROR"] == []


async def assert_done_once(shop, *workers):
    await asyncio.sleep(QUIET_S)
    assert sorted(job for each in workers for job in each.got) == sorted(JOBS)
    assert (shop.held(), shop.dropped()) == (0, 0)


@pytest.mark.long
@pytest.mark.parametrize("qos", [1, 2])
async def test_jobs_reach_the_members_that_may_read_them_among_several_devices(shop, qos):
    await shop.boot("abcd")
    blues = [await shop.worker(device, "blue", qos, device) for device in "ab"]
    reds = [await shop.worker(device, "red", qos, device) for device in "cd"]
    await asyncio.sleep(2)
    await shop.publish("a", JOBS, RED, qos=qos, each_s=0.1)
    await assert_done_once(shop, *reds)
    assert [each.got for each in blues] == [[], []]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("left_at", "returns_to"), ["aa", "ad", "ba", "bb", "bc", "bd"])
async def test_jobs_wait_for_an_absent_member_that_may_read_them(shop, left_at, returns_to):
    await shop.boot("abcd")
    await shop.worker("a", "blue")
    red = await shop.worker(left_at, "red")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    assert await red.connect(returns_to)
    await assert_done_once(shop, red)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("restarts", [False, True])
async def test_jobs_for_an_absent_member_outlast_its_device(shop, restarts):
    await shop.boot("abc")
    await shop.worker("a", "blue")
    red = await shop.worker("b", "red")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    await shop.kill("b")
    await asyncio.sleep(QUIET_S)
    if restarts:
        await shop.boot("b", QUIET_S)
    assert await red.connect("c")
    await assert_done_once(shop, red)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("is_absent", [False, True])
async def test_jobs_reach_a_member_on_the_other_side_of_a_split(shop, is_absent):
    await shop.boot("ab")
    await shop.worker("a", "blue")
    red = await shop.worker("b", "red")
    if is_absent:
        await red.leave()
    shop.cut("b")
    await shop.publish("a", JOBS[:15], RED)
    await shop.publish("b", JOBS[15:], RED)
    await asyncio.sleep(QUIET_S)
    await shop.heal(QUIET_S)
    if is_absent:
        assert await red.connect("a")
    await assert_done_once(shop, red)


@pytest.mark.slow
async def test_jobs_that_were_kept_in_a_split_are_not_repeated_after_it(shop):
    await shop.boot("ab")
    blue, red = await shop.worker("a", "blue"), await shop.worker("b", "red")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(2)
    shop.cut("b")  # before b reports that it keeps the jobs
    await asyncio.sleep(4)
    assert await red.connect("a")
    await asyncio.sleep(QUIET_S)
    await shop.heal()
    await assert_done_once(shop, red, blue)


@pytest.mark.slow
async def test_member_that_joins_during_a_split_does_not_repeat_what_was_done_before(shop):
    await shop.boot("abc")
    await shop.worker("a", "blue")
    red = await shop.worker("b", "red")
    await asyncio.sleep(2)
    await shop.publish("a", JOBS, RED)
    shop.cut("a")  # before a reports its share of the jobs, with copies of them
    await asyncio.sleep(QUIET_S)
    await shop.boot("d")
    late = await shop.worker("d", "red", name="late")
    await shop.heal()
    await assert_done_once(shop, red, late)


@pytest.mark.slow_cases
@pytest.mark.parametrize("devices", ["a", "abc"])
async def test_jobs_that_no_member_may_read_vanish_like_messages_without_subscribers(shop, devices):
    await shop.boot(devices)
    workers = [await shop.worker(device, "blue", name=device) for device in devices]
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    assert (shop.held(), shop.dropped()) == (0, 0)
    assert not any(each.got for each in workers)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("rights", [{"red": BLUE}, {}], ids=["narrowed", "removed"])
@pytest.mark.parametrize("is_alone", [False, True])
async def test_waiting_jobs_are_counted_as_lost_with_the_last_right_to_them(shop, rights, is_alone):
    await shop.boot("abc")
    if not is_alone:
        await shop.worker("a", "blue")
    red = await shop.worker("b", "red")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    shop.grant(blue=BLUE, **rights)
    if rights:
        await red.connect("b")
    await asyncio.sleep(QUIET_S + ALONE_S * is_alone)
    assert (red.got, shop.held(), shop.dropped()) == ([], 0, len(JOBS))


@pytest.mark.long
async def test_jobs_that_wait_for_one_absent_member_are_not_a_loss_for_another(shop):
    await shop.boot("abc")
    blue, red = await shop.worker("a", "blue"), await shop.worker("b", "red")
    await blue.leave()
    await red.leave()
    await shop.publish("a", JOBS, RED)
    for worker in (blue, red):
        await asyncio.sleep(QUIET_S)
        await worker.connect("a")
    await assert_done_once(shop, red)


@pytest.mark.slow
async def test_member_whose_rights_are_widened_gets_the_jobs_that_wait(shop):
    await shop.boot("ab")
    blue, red = await shop.worker("a", "blue"), await shop.worker("b", "red")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    shop.grant(red=RED, blue="jobs/#")
    await assert_done_once(shop, blue)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("rights", [{"red": BLUE}, {}], ids=["narrowed", "removed"])
async def test_backlog_of_a_member_that_loses_its_rights_goes_to_another(shop, rights, qos):
    """A job that was sent stays with a narrowed member, and at QoS 2 also with a removed one (4.8.2-5)."""
    await shop.boot("ab")
    shop.grant(red=RED, other=RED)
    red, other = await shop.worker("a", "red", qos), await shop.worker("b", "other", qos)
    await red.leave()
    await other.leave()
    jobs = numbers(0, 300)
    await shop.publish("a", jobs, RED, qos=qos)
    red.ignores.add(packets.PUBLISH)
    await red.connect("a")
    await until(lambda: red.got, "the first jobs")
    shop.grant(other=RED, **rights)
    await other.connect("b")
    await asyncio.sleep(QUIET_S)
    assert len(red.got) < len(jobs) / 2
    assert sorted(other.got + (red.got if rights or qos == 2 else [])) == sorted(jobs)


@pytest.mark.slow
async def test_busy_member_does_not_hold_up_jobs_for_a_member_of_another_device(shop):
    await shop.boot("ab")
    blue = await shop.worker("a", "blue")
    blue.ignores.add(packets.PUBLISH)
    await shop.publish("a", numbers(0, 20), BLUE)
    red = await shop.worker("b", "red")
    await shop.publish("a", JOBS, RED, each_s=0.1)
    await until(lambda: sorted(red.got) == sorted(JOBS), "the red jobs")


@pytest.mark.slow
async def test_local_jobs_wait_for_a_member_of_their_device(shop):
    await shop.boot("ab")
    shop.grant(red="local/red", blue="local/blue")
    options = {"topic_filter": "$share/g/local/+", "name": "w"}
    await shop.subscribed("a", login=("blue", MOSQUITTO_PASSWORD), **options)
    red = await shop.subscribed("a", login=("red", MOSQUITTO_PASSWORD), **options)
    far = await shop.subscribed("b", login=("red", MOSQUITTO_PASSWORD), **options | {"name": "far"})
    await red.leave()
    await shop.publish("a", JOBS, "local/red")
    await asyncio.sleep(QUIET_S)
    await red.connect("a")
    await assert_done_once(shop, red)
    assert far.got == []


async def abandon_jobs(shop):
    """Let jobs wait on b and c for a member, and remove its user. Return before the devices drop the jobs."""
    await shop.boot("bc")
    for device in "bc":
        await shop.worker(device, "blue", name=device)
    red = await shop.worker("b", "red")
    await red.leave()
    await shop.publish("b", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    shop.grant(blue=BLUE, other=RED)
    await asyncio.sleep(5)
    assert shop.held()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("device", "bc")
async def test_member_that_joins_before_jobs_are_dropped_gets_them_and_no_loss_is_counted(
    shop, device
):
    await abandon_jobs(shop)
    other = await shop.worker(device, "other")
    await asyncio.sleep(2)
    assert sorted(other.got) == sorted(JOBS)
    await assert_done_once(shop, other)


@pytest.mark.slow
async def test_dropped_jobs_are_counted_although_a_device_has_joined_without_them(shop):
    await abandon_jobs(shop)
    await shop.boot("a")
    late = shop.client("late", login=("blue", MOSQUITTO_PASSWORD))
    await late.connect("a", clean=True)
    await late.subscribe(GROUP, 1)
    await asyncio.sleep(QUIET_S)
    assert (shop.held(), shop.dropped()) == (0, len(JOBS))


@pytest.mark.long
@pytest.mark.parametrize("down_s", [1, QUIET_S])
async def test_jobs_are_released_if_their_keeper_returns_without_its_member(shop, down_s):
    await shop.boot("abc")
    await shop.worker("a", "blue")
    red = await shop.worker("b", "red")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    await shop.kill("b")
    shop.grant(blue=BLUE)
    await asyncio.sleep(down_s)
    await shop.boot("b", QUIET_S + ALONE_S)
    assert (shop.held(), shop.dropped()) == (0, len(JOBS))


@pytest.mark.long
async def test_jobs_still_wait_after_all_their_keepers_have_restarted(shop):
    await shop.boot("abc")
    red = await shop.worker("a", "red")
    keepers = "a", shop.keeper_of("a")
    third = shop.other_than(*keepers)
    await shop.worker(third, "blue")
    await red.leave()
    await shop.publish("a", JOBS, RED)
    await asyncio.sleep(QUIET_S)
    for device in keepers:
        await shop.kill(device)
    await shop.boot(keepers, 2 * QUIET_S)
    assert shop.held() == 3 * len(JOBS)
    assert await red.connect(third)
    await assert_done_once(shop, red)


@pytest.mark.long
async def test_claim_from_a_clock_that_is_ahead_ends_when_its_device_refuses_the_jobs(shop):
    await shop.boot("abc")
    shop.grant(red=RED, other=RED, blue=BLUE)
    await shop.worker("a", "blue")
    red = await shop.worker("a", "red")
    slow, third = [await shop.worker(device, "other", name=device) for device in "bc"]
    for worker in (slow, third):
        await worker.leave()
    for worker in (red, slow):
        worker.ignores.add(packets.PUBLISH)
    await shop.publish("a", JOBS, RED)
    subscriptions = shop["a"].clients.shared_subscriptions
    for part in (subscriptions, subscriptions._reporter, subscriptions._others):
        part._clock = lambda clock=part._clock: clock() + (3_600_000 << LOGICAL_BITS)
    await asyncio.sleep(5)
    shop.grant(other=RED, blue=BLUE)
    await asyncio.sleep(QUIET_S)
    await slow.connect("b")
    await until(lambda: slow.got, "the first jobs")
    await third.connect("c")
    await asyncio.sleep(QUIET_S)
    assert set(slow.got).isdisjoint(third.got)
