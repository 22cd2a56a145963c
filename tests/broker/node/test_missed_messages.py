"""Missing and lost messages are reported with their number, and with the subscribers that they may have been for."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.mesh.events import Gap, Loss
from flockmq_broker.mesh.tables.loss_counts import MessageCount
from flockmq_broker.mesh.wire.bundle import lane_of
from flockmq_broker.node.lanes import may_travel_on
from flockmq_broker.node.missed_messages import NAMES_MAX, GapSubscribers
from flockmq_broker.node.statistics import MissedMessages
from flockmq_broker.topics.contract import Priority
from tests.broker.optional.migration.site import Site, numbers

LOCAL = "127.0.0.1"


@pytest.fixture
async def site(tmp_path):
    site = Site(tmp_path)
    yield site
    await site.close()


async def subscribe(site, name, topic_filter="t", qos=1, address=LOCAL):
    client = await site.subscribed("a", qos, topic_filter, name=name, address=address)
    await client.leave()


async def miss(site, count):
    """Let a miss messages of c, which then stays off. Only b, which restarts, knows how many there were."""
    await site.kill("a")
    await asyncio.sleep(3)
    await site.publish("c", numbers(0, count))
    await asyncio.sleep(3)
    for name in "cb":
        await site.kill(name)
    await site.boot("ba", wait_s=25)


def problem(node, kind):
    report = msgspec.convert(node_report(node.statistics(), 1.0), DeviceReport)
    return next(each.why for each in own_problems(report, {}) if each.kind == kind)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_report_names_who_was_subscribed_when_the_gap_opened(site):
    await site.boot("abc", wait_s=4)
    await subscribe(site, "panel")
    await subscribe(site, "worker", "$share/jobs/t")
    await subscribe(site, "lossy", qos=0)
    await subscribe(site, "obstacles", "flock/v1/+/obstacle/#")
    await miss(site, 30)
    await subscribe(site, "newcomer")
    for _ in range(2):
        assert problem(site["a"], "missing") == (
            "30 that no reachable device has; they may have been for client panel, client worker"
        )
        await site.kill("a")
        await site.boot("a")
    await site.boot("c", wait_s=40)
    assert site["a"].statistics().missing == {}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_loss_is_reported_with_its_number_and_subscribers(site, monkeypatch, caplog):
    await site.boot("abc", wait_s=4)
    await subscribe(site, "panel")
    await miss(site, 30)
    monkeypatch.setattr("flockmq_broker.mesh.tables.holes.HOLE_MS", 10_000)
    await asyncio.sleep(40)
    assert site["a"].statistics().lost == MissedMessages(30, True, ("client panel",))
    assert problem(site["a"], "lost_for_good").startswith(
        "30 in all, most recently: 30 messages of c"
    )
    assert problem(site["a"], "lost_for_good").endswith("they may have been for client panel")
    assert "they may have been for client panel" in caplog.text


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_client_whose_replica_had_the_messages_is_not_named(site):
    await site.boot("ab", wait_s=4)
    roamer = await site.subscribed("a", name="roamer")
    await roamer.leave()
    await subscribe(site, "panel")
    await site.boot("c", wait_s=4)
    await miss(site, 30)
    assert site["a"].statistics().missing == {"c": MissedMessages(30, True, ("client panel",))}
    assert await roamer.connect("a")
    await asyncio.sleep(2)
    assert roamer.got == numbers(0, 30)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_gap_whose_list_a_kill_has_lost_is_attributed_at_the_next_start(site, monkeypatch):
    await site.boot("abc", wait_s=4)
    await subscribe(site, "panel")
    with monkeypatch.context() as patch:
        patch.setattr(GapSubscribers, "on_gap", lambda *_: None)
        await miss(site, 30)
    await site.kill("a")
    await site.boot("a")
    assert site["a"].statistics().missing["c"].subscribers == ("client panel",)


@pytest.mark.virtual_time
async def test_lists_are_bounded_and_name_bridges(site, monkeypatch):
    monkeypatch.setattr("flockmq_broker.node.missed_messages.GAPS_MAX", 3)
    await site.boot("a")
    for number in range(NAMES_MAX + 1):
        site["a"].clients.log_cursor(f"{number}", ["t"], 60)
    for number in range(5):
        site["a"]._gap_subscribers.on_gap(Gap("c", 5, (1, number), (1, number + 1)))
    lists = list(site["a"]._gap_subscribers._gaps.values())
    assert [each.after[1] for each in lists] == [2, 3, 4]
    assert (len(lists[0].subscribers), lists[0].has_more) == (NAMES_MAX, True)
    assert lists[0].subscribers[0] == "bridge 0"


@pytest.mark.virtual_time
async def test_loss_that_counts_several_gaps_names_the_subscribers_of_all(site):
    await site.boot("a")
    gaps = site["a"]._gap_subscribers
    for name, after in (("early", 1), ("late", 5)):
        client = await site.subscribed("a", name=name, address=LOCAL)
        gaps.on_gap(Gap("c", 5, (1, after), (1, after + 2)))
        await client.connect("a", clean=True)
    gaps.on_loss(Loss("c", 5, (1, 1), (1, 3), 0, True))
    gaps.on_loss(Loss("c", 5, (1, 5), (1, 7), 9, True))
    assert gaps.lost == MissedMessages(9, True, ("client early", "client late"))


@pytest.mark.parametrize(
    ("missed", "text"),
    [
        (MissedMessages(1, True), "nobody was subscribed to them at QoS 1 or 2"),
        (MissedMessages(1, True, tuple("abcdefg")), "for a, b, c, d, e and 2 more"),
        (MissedMessages(1, True, ("a",), has_more=True), "for a and others"),
        (MissedMessages(1, True, has_more=True), "for clients that are not listed"),
    ],
)
def test_description_of_subscribers(missed, text):
    assert missed.describe_subscribers().endswith(text)


@pytest.mark.parametrize(
    ("topic_filter", "priorities"),
    [
        ("#", "CONTROL URGENT NORMAL"),
        ("home/+/door", "NORMAL"),
        ("flock/v1/farm/obstacle/+/+", "URGENT"),
        ("flock/v1/+/status/#", "CONTROL"),
        ("flock/v1/farm/sensor/barn/door", "NORMAL"),
        ("flock/v1/farm/status/barn/other", "NORMAL"),
        ("local/#", ""),
        ("$SYS/#", ""),
    ],
)
def test_topic_filter_determines_the_lanes_that_its_messages_can_use(topic_filter, priorities):
    found = [
        each.name for each in Priority if may_travel_on(topic_filter, lane_of(each, reliable=True))
    ]
    assert found == priorities.split()


class Device:
    """Stands for the mesh and the router of a device with some holes in a stream of c, and some clients."""

    def __init__(self, values, holes, *names):
        self.values, self.open = values, [((1, after), (1, upto)) for after, upto in holes]
        self.sessions = {
            name: SimpleNamespace(client_id=name, subscriptions={"t": 1}, tracker=None)
            for name in names
        }
        self.log, self.ingress = SimpleNamespace(entries=self, cursors={}), Mock()
        self.gaps = GapSubscribers(self, self, self.stored())
        self.gaps.start()

    def set_value(self, name, value):
        self.values[name] = value

    def stored(self):
        return {name: value for name, value in self.values.items() if value is not None}

    @property
    def progress(self):
        return self

    def holes(self):
        return {("c", 5): self.open}

    def has_hole(self, _, after, upto):
        return (after, upto) in self.open

    def named(self):
        missing = self.gaps.missing({"c": MessageCount(3), "d": MessageCount(1)})
        assert missing["d"] == MissedMessages(1, True)
        return [each.removeprefix("client ") for each in missing["c"].subscribers]


def test_lists_survive_a_restart_while_their_gaps_are_open_and_lost_ones_are_made_anew():
    values = {"other": b"\xc1", "gap damaged": b"\xc1"}
    assert Device(values, [(1, 3)], "early").named() == ["early"]
    assert Device(values, [(1, 3)], "late").named() == ["early"]
    device = Device(values, [(1, 3), (3, 5)], "late")
    assert device.named() == ["early", "late"]
    del device.open[0]
    assert device.named() == ["late"]
    assert list(Device(values, []).stored()) == ["other"]


def test_client_is_taken_off_the_list_for_good_once_its_session_has_the_messages():
    device = Device({}, [(1, 3)], "roamer", "panel")
    device.sessions["roamer"].tracker = Mock(
        has_imported=lambda gap: gap == (("c", 5), (1, 1), (1, 3))
    )
    for each in 2 * [*device.sessions.values()]:
        device.gaps.on_merged(each)
    assert Device(device.values, [(1, 3)]).named() == ["panel"]
