"""What the page says about the last minutes."""

import pytest

from flockmq.features.history.recent_events import EventJournal
from flockmq_agent.contract.messages import ModelStatus, encode
from flockmq_agent.contract.payloads.alert import Alert
from flockmq_agent.core.problems.fleet_problems import fleet_problems
from flockmq_agent.world.reducer import World
from flockmq_broker.topics import topic_names
from flockmq_broker.topics.delivered import Delivered
from tests.features.http.page.pages import SITE, heartbeat, link, resources, status

S = 10**9
REPORT = {"links": [], "counters": {}, "last_problem": ""}


class WatchedJournal:
    """A journal on virtual time."""

    def __init__(self):
        self.now_ns = S
        self.clock = 0
        self.world = World(SITE, "a")
        self.journal = EventJournal(lambda: self.now_ns)

    def send(self, *messages):
        for topic, payload in messages:
            self.clock += 1
            sent = Delivered("x", 1, self.clock, 0, topic, payload, retained=False, rebuild=False)
            self.world.apply(sent, self.now_ns)

    def update(self, after_s=1, **report):
        """Return what the journal says about the next second."""
        before = len(self.journal.events)
        self.now_ns += round(after_s * S)
        self.journal.update(self.world.snapshot(), REPORT | report)
        return [(event.level, event.text) for event in list(self.journal.events)[before:]]


@pytest.fixture
def fleet():
    fleet = WatchedJournal()
    names = "bcdefg"
    fleet.send(*map(status, names), *map(heartbeat, names))
    fleet.send(link("b", "c"), link("c", "b"), link("b", "d"), link("e", "f"))
    assert fleet.update() == []
    return fleet


def test_devices_that_fall_silent_together_are_one_event(fleet):
    assert fleet.update(60) == [("bad", "b, c, d and 3 more are lost")]
    fleet.send(heartbeat("c"))
    assert fleet.update() == [("good", "c is back")]
    fleet.send(status("c", "down"))
    assert ("note", "c was stopped") in fleet.update()


def test_sensor_that_stops_and_returns_is_named(fleet):
    fleet.send(resources("b", 0, sensors={"door": "starting", "till": "delivering"}))
    assert fleet.update() == []
    fleet.send(resources("b", 1, sensors={"door": "away", "till": "delivering"}))
    assert fleet.update() == [("bad", "door of b is silent")]
    fleet.send(resources("b", 2, sensors={"door": "delivering", "till": "delivering"}))
    assert fleet.update() == [("good", "door of b delivers again")]


def test_camera_that_is_dark_or_frozen_is_named_until_it_sees_again(fleet):
    def events(at_ms, blind, state="delivering"):
        fleet.send(resources("b", at_ms, sensors={"door": state}, blind=blind))
        return fleet.update(0.1)

    assert events(0, {"door": "without its detector"}) == []
    assert events(1, {"door": "dark", "objects": "dark"}) == [("note", "door of b is dark")]
    assert events(2, {"door": "silent"}) == []
    assert events(3, {"door": "frozen"}, "impaired") == [("bad", "door of b is frozen")]
    assert events(4, {}) == [("good", "door of b delivers again")]


def alert(number, state, value, limit):
    topic = topic_names.alert_topic(site=SITE, rule="gas", device="b", name="hall")
    about = Alert(
        rule="gas", device="b", name="hall", state=state, id=f"gas-{number}", value=value, by="c", at_ms=0, limit=limit
    )  # fmt: skip
    return topic, encode(about)


@pytest.mark.parametrize(
    ("value", "limit", "words"),
    [
        (12_000, "above 10000", "was 12000, above 10000"),
        (None, "above 10000", "was above 10000"),
        (None, "and silent for over 60 s", "was silent for over 60 s"),
        (21, "and silent for over 60 s", "was silent for over 60 s"),
        ("open", "which gas watches for", "was open"),
        (True, "which gas watches for", "was true"),
        (None, "", "met the rule's condition"),
    ],
)
def test_alert_reads_the_same_as_an_event_and_as_a_problem(fleet, value, limit, words):
    fleet.send(alert(1, "on", value, limit))
    assert fleet.update() == [("bad", f"gas: hall of b {words}")]
    assert next(fleet_problems(fleet.world.snapshot(), fleet.now_ns)).what == f"gas: hall {words}"


@pytest.mark.parametrize(
    ("value", "text"),
    [(7_000, "gas is over: hall of b is 7000"), (None, "gas is over for hall of b")],
)
def test_end_of_an_alert_has_the_value_if_there_is_one(fleet, value, text):
    fleet.send(alert(1, "on", 12_000, "above 10000"))
    fleet.update()
    fleet.send(alert(2, "off", value, "above 10000"))
    assert fleet.update() == [("good", text)]


def test_link_that_ended_with_the_last_run_is_not_lost_at_the_restart():
    fleet = WatchedJournal()
    fleet.send(status("b"), heartbeat("b"), link("a", "b"), link("b", "a"))
    assert fleet.update(0.1) == []
    fleet.send(link("a", "b", "down"))
    assert fleet.update(0.1) == []
    to_b = {"name": "b", "established": True, "rtt_ms": 1, "queued_bundles": 0, "dropped": 0}
    fleet.send(link("a", "b"), link("b", "a", "down"))
    assert fleet.update(0.1, links=[to_b]) == [("good", "a has a link to b")]
    assert fleet.update(0.1) == [("bad", "a lost its link to b")]


def test_links_of_one_device_are_one_event(fleet):
    fleet.send(link("c", "b", "down"), link("b", "d", "down"), link("e", "f", "down"))
    assert fleet.update() == [
        ("bad", "b lost its links to c and d"),
        ("bad", "e lost its link to f"),
    ]
    fleet.send(*map(heartbeat, "bcdefg"), link("c", "b"))
    assert fleet.update() == [("good", "b has a link to c")]


def test_stopped_device_has_not_lost_its_links(fleet):
    fleet.send(status("b", "down"), link("c", "b", "down"), link("b", "c", "down"))
    fleet.send(link("e", "f", "down"))
    assert fleet.update() == [("note", "b was stopped"), ("bad", "e lost its link to f")]


def test_rollout_is_told_by_version(fleet):
    def runs(device, state="active", running="2", reason=""):
        digest = "0" * 64
        about = ModelStatus(
            name="m",
            version="2",
            manifest=digest,
            sha256=digest,
            state=state,
            reason=reason,
            at_ms=0,
            running=running,
            refused={},
        )
        return topic_names.model_status_topic(site=SITE, device=device, name="m"), encode(about)

    fleet.send(runs("b"), runs("c"), runs("d", "failed", "1", "no memory"))
    assert fleet.update() == [
        ("good", "m version 2 runs on b and c"),
        ("bad", "m version 2 has failed (no memory) on d"),
    ]


def test_latencies_are_those_of_the_last_second(fleet):
    links = [
        {"name": f"r{n}", "established": True, "rtt_ms": n, "queued_bundles": 0, "dropped": 0}
        for n in (1, 2, 9)
    ]
    fleet.update(links=links, counters={"delivered": 50})
    assert fleet.journal.seconds[-1][1:] == (None, None, 2, 9)
    assert fleet.journal.figures["rate"] == 50
