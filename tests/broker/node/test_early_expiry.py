"""A machine boots with a clock that is ahead: its stored messages arrive after all, or are reported as lost."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
import pytest

from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt, Filter
from flockmq_broker.storage.delivery_log import early_expiry
from flockmq_broker.storage.delivery_log.losses import LossCause
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.machine_clocks import MachineClocks
from tests.broker.optional.migration.site import Site, numbers

pytestmark = pytest.mark.virtual_time

LIFETIME_S, OFF_S, HOUR_S, YEAR_S = 600, 100, 3_600, 365 * 86_400
LIVE, DUE = numbers(0, 5), numbers(0, 3, b"due ")
"""Messages that outlast the reboot, and messages that expire while the machine is off."""
WAITING = pytest.mark.parametrize("place", ["queue", "delivery log", "work queue"])


class Device:
    """The device a, whose client c is away."""

    def __init__(self, site, clocks):
        self.site, self.clocks = site, clocks
        self.client = site.client(expiry_s=100 * YEAR_S, address="127.0.0.1")

    async def leave_messages(self, place):
        await self.site.boot("a")
        await self.client.connect("a")
        await self.client.subscribe("$share/jobs/t" if place == "work queue" else "t", 1)
        await asyncio.sleep(5)
        await self.client.leave()
        self.site["a"].clients.sessions["c"].uses_log = place == "delivery log"
        await self.publish(DUE, OFF_S // 2)
        await self.publish(LIVE, LIFETIME_S)

    async def publish(self, payloads, lifetime_s, **options):
        await self.site.publish("a", payloads, properties=with_expiry(lifetime_s), **options)

    async def reboot(self, ahead_s):
        await self.site.stop("a")
        await asyncio.sleep(OFF_S)
        self.clocks.reboot()
        self.clocks.skew_s = ahead_s
        await self.site.boot("a")

    async def set_clock(self, ahead_s=0, *, while_stopped=False):
        if while_stopped:
            await self.site.kill("a")
        self.clocks.skew_s = ahead_s
        await (self.site.boot("a", wait_s=3) if while_stopped else asyncio.sleep(3))

    async def fetch(self):
        """Return the messages that the client gets now."""
        self.client.got.clear()
        await self.client.connect("a")
        await asyncio.sleep(10)
        await self.client.leave()
        return self.client.got

    def lost(self):
        losses = self.site["a"].statistics().broker.log.lost
        assert all(each.cause == LossCause.CLOCK_AHEAD for each in losses)
        return {each.name: each.messages for each in losses}


@asynccontextmanager
async def device_in(folder):
    with pytest.MonkeyPatch.context() as monkeypatch:
        site = Site(folder)
        try:
            yield Device(site, MachineClocks(monkeypatch))
        finally:
            await site.close()


def name_of(place):
    return "$share/jobs/t" if place == "work queue" else "c"


@pytest.mark.slow_cases
@WAITING
@pytest.mark.parametrize("while_stopped", [False, True], ids=["while running", "while stopped"])
@pytest.mark.parametrize("ahead_s", [HOUR_S, 10 * YEAR_S])
async def test_waiting_messages_arrive_once_the_clock_is_set(
    tmp_path, place, while_stopped, ahead_s
):
    async with device_in(tmp_path) as device:
        await device.leave_messages(place)
        await device.reboot(ahead_s)
        await device.set_clock(while_stopped=while_stopped)
        assert await device.fetch() == LIVE
        assert device.lost() == {}


@pytest.mark.slow
@WAITING
async def test_messages_expire_on_time_once_the_clock_is_set(tmp_path, place):
    async with device_in(tmp_path) as device:
        await device.leave_messages(place)
        await device.reboot(HOUR_S)
        await device.publish([b"new"], LIFETIME_S // 2)
        await device.set_clock()
        await device.site.kill("a")
        await device.site.boot("a", wait_s=LIFETIME_S - OFF_S)
        assert await device.fetch() == []
        assert device.lost() == {}


@pytest.mark.slow_cases
@WAITING
@pytest.mark.parametrize("while_stopped", [False, True], ids=["while running", "while stopped"])
async def test_dropped_messages_are_reported_once_the_clock_is_set(tmp_path, place, while_stopped):
    async with device_in(tmp_path) as device:
        await device.leave_messages(place)
        await device.reboot(HOUR_S)
        await device.publish([b"due since the boot"], 1)
        await asyncio.sleep(2)
        assert await device.fetch() == []
        assert device.lost() == {}
        for _ in range(2):
            await device.set_clock(while_stopped=while_stopped)
            assert device.lost() == {name_of(place): len(LIVE)}


async def test_status_names_the_client_and_the_remedy(tmp_path):
    async with device_in(tmp_path) as device:
        await device.leave_messages("queue")
        await device.publish([b"value"], LIFETIME_S, topic="r", retained=True)
        await device.reboot(HOUR_S)
        await device.fetch()
        await device.set_clock()
        report = msgspec.convert(node_report(device.site["a"].statistics(), 1.0), DeviceReport)
        (finding,) = own_problems(report, {})
        assert finding.why == "5 in all, most recently: c"
        assert "real-time clock" in finding.do
        assert report.last_problem.startswith("the clock was 3600 s ahead")
        assert report.last_problem.endswith("values: 1, messages that neighbours may still need: 6")


@pytest.mark.slow
async def test_clock_step_after_all_messages_have_expired_reports_no_loss(tmp_path):
    async with device_in(tmp_path) as device:
        await device.leave_messages("queue")
        await device.reboot(0)
        await asyncio.sleep(LIFETIME_S)
        await device.set_clock(-2)
        assert not device.site["a"].statistics().last_problem


@pytest.mark.slow_cases
@WAITING
async def test_clock_that_is_first_set_back_too_far_shortens_no_lifetime(tmp_path, place):
    async with device_in(tmp_path) as device:
        await device.leave_messages(place)
        await device.reboot(HOUR_S)
        await device.set_clock(-HOUR_S)
        await device.set_clock(-HOUR_S, while_stopped=True)
        await device.set_clock()
        assert await device.fetch() == LIVE


@pytest.mark.slow
@pytest.mark.parametrize("place", ["queue", "delivery log"])
async def test_messages_that_are_dropped_while_the_session_moves_are_reported(tmp_path, place):
    async with device_in(tmp_path) as device:
        device.client = device.site.client(expiry_s=YEAR_S)
        await device.leave_messages(place)
        await device.reboot(HOUR_S)
        await device.site.boot("b", wait_s=10)
        assert await device.client.connect("b")
        await asyncio.sleep(10)
        await device.set_clock()
        assert (device.client.got, device.lost()) == ([], {"c": len(LIVE)})


@pytest.mark.slow
@pytest.mark.long_cases
@WAITING
@pytest.mark.parametrize("ahead_s", [HOUR_S, 30], ids=["set back too little", "due anyway"])
async def test_messages_expired_by_the_corrected_clock_are_not_a_loss(tmp_path, place, ahead_s):
    async with device_in(tmp_path) as device:
        await device.leave_messages(place)
        await device.reboot(ahead_s)
        await asyncio.sleep(LIFETIME_S if ahead_s == 30 else 0)
        assert await device.fetch() == []
        await device.set_clock(ahead_s - 30)
        assert device.lost() == {}


@pytest.mark.slow_cases
@WAITING
async def test_nothing_expires_early_if_the_clock_was_also_ahead_before_the_reboot(tmp_path, place):
    async with device_in(tmp_path) as device:
        device.clocks.skew_s = HOUR_S
        await device.leave_messages(place)
        await device.reboot(HOUR_S)
        assert await device.fetch() == LIVE
        await device.set_clock()
        assert device.lost() == {}


@pytest.mark.slow
async def test_messages_of_a_bridge_are_reported(tmp_path):
    async def start(name, **options):
        node = BrokerNode(name, Store(tmp_path / name), durability=Durability.PROCESS, **options)
        await node.start()
        return node

    async with device_in(tmp_path) as device:
        hub = await start("hub", port=0)
        address, out = BrokerAddress("127.0.0.1", hub.port), (Filter("t", 1, keep_s=YEAR_S),)
        bridges = [BridgeAt("cloud", "home", address, (), out, tmp_path / "bridge.json")]
        await hub.stop()
        device.site.nodes["a"] = await start("a", port=0, bridges=bridges)
        await asyncio.sleep(10)
        await device.publish(LIVE, LIFETIME_S)
        await device.site.stop("a")
        await asyncio.sleep(OFF_S)
        device.clocks.reboot()
        device.clocks.skew_s = HOUR_S
        hub = await start("hub", port=address.port)
        device.site.nodes["a"] = await start("a", port=0, bridges=bridges)
        await asyncio.sleep(30)
        await device.set_clock()
        await hub.stop()
        assert device.lost() == {"cloud (keep)": len(LIVE)}


@pytest.mark.slow
async def test_many_retained_values_do_not_distort_a_clients_loss_count(tmp_path):
    async with device_in(tmp_path) as device:
        await device.leave_messages("queue")
        for hours in range(2, 3_002):
            properties = with_expiry(hours * HOUR_S)
            device.site["a"].publish_nowait(
                f"r/{hours}", b"x", qos=1, retained=True, properties=properties
            )
        await asyncio.sleep(1)
        await device.reboot(HOUR_S)
        await device.fetch()
        await device.set_clock()
        assert device.lost() == {"c": len(LIVE)}


@pytest.mark.slow
async def test_loss_count_beyond_the_limit_excludes_regular_expiries(tmp_path, monkeypatch):
    monkeypatch.setattr(early_expiry, "COUNTS_MAX", 30)
    async with device_in(tmp_path) as device:
        await device.leave_messages("queue")
        for lifetime_s in range(1, 301):
            await device.publish([b"x"], lifetime_s)
        await device.reboot(HOUR_S)
        assert await device.fetch() == []
        await device.set_clock()
        early = len(LIVE) + 300 - OFF_S
        assert early - 40 < device.lost()["c"] <= early
