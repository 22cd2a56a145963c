"""A write that may have lost by its early date is reported, and an ordinary replacement is not.

The rovers a - r - b have booted without the right time. The device `home` has it, and is out of reach of b.
"""

import pytest

from flockmq_broker.mesh.retained import early_writes
from sim.network import WALL_MS, Network

AWAY, APART = [("b", "home")], [("b", "home"), ("a", "r")]
LAG_MS, HOUR_MS = WALL_MS // 2, 3_600_000


class Field(Network):
    def __init__(self):
        super().__init__([*"arb", "home"], [("a", "r"), ("r", "b"), *AWAY])
        self.partition(AWAY)
        for name in "arb":
            self.boot_behind(name, LAG_MS)
        self.wait(4)

    def boot_behind(self, name, lag_ms):
        self.kill(name, disk_lost=True)
        self.set_wall_clock(name, skew_ms=-lag_ms, synchronised=False)
        self.restart(name)

    def wait(self, seconds):
        """Run, and read each clock once a second, as a node does."""
        for _ in range(seconds):
            self.run(1_000)
            for name, device in self.devices.items():
                self.set_wall_clock(
                    name, skew_ms=device.wall_skew_ms, synchronised=device.synchronised
                )

    def write(self, name, payload, topic="job", **options):
        self.publish(name, topic, payload, qos=1, retained=True, **options)
        self.wait(2)

    def get_time(self, name):
        self.set_wall_clock(name, skew_ms=0, synchronised=True)
        self.wait(1)

    def reports_at_home(self):
        self.heal()
        self.wait(8)
        lost = {
            name: device.running.statistics().lost_writes for name, device in self.devices.items()
        }
        return {name: set(topics) for name, topics in lost.items() if topics}


@pytest.mark.slow_cases
@pytest.mark.parametrize("gets_time", [False, True])
@pytest.mark.parametrize(
    ("old_bytes", "new_bytes"), [(1, 1), (0, 1), (1, 0), (300_000, 0), (1, 300_000)]
)
def test_write_that_loses_to_an_older_one_is_reported(old_bytes, new_bytes, gets_time):
    field = Field()
    field.write("home", b"o" * old_bytes)
    field.write("a", b"n" * new_bytes)
    field.write("a", b"kept", "other")
    if gets_time:
        field.get_time("a")
    assert field.reports_at_home() == {"a": {"job"}}
    assert field.retained("a").get("job", b"") == b"o" * old_bytes


@pytest.mark.slow_cases
@pytest.mark.parametrize("writer", ["a", "home"])
def test_new_write_ends_the_report(writer):
    field = Field()
    field.write("home", b"old")
    field.write("a", b"new")
    assert field.reports_at_home()
    field.write(writer, b"old")
    assert not field.reports_at_home()


def test_loss_is_reported_when_the_lag_becomes_known_only_afterwards():
    field = Field()
    field.boot_behind("home", LAG_MS - HOUR_MS)
    field.write("b", b"new")
    field.write("home", b"old")  # stands for its last write of yesterday
    assert not field.reports_at_home()
    field.get_time("a")
    assert field.reports_at_home() == {"b": {"job"}}


def test_loss_to_an_older_write_that_was_redated_is_reported():
    field = Field()
    field.boot_behind("home", LAG_MS)
    field.write("home", b"old")
    field.write("b", b"new")
    field.get_time("home")
    assert field.reports_at_home() == {"b": {"job"}}


def test_loss_to_a_compacted_tombstone_is_reported():
    field = Field()
    field.write("home", b"")
    field.set_wall_clock("home", skew_ms=21 * 24 * HOUR_MS, synchronised=True)
    field.devices["home"].running._expiry.purge_tombstones(field.now_ns)
    field.write("b", b"new")
    assert field.reports_at_home() == {"b": {"job"}}


def test_device_reports_the_write_of_its_program():
    field = Field()
    field.partition(APART)
    field.devices["a"].running.act_as_program()
    field.connect(("a", "r"))
    field.write("home", b"old")
    field.write("a", b"new")
    assert field.reports_at_home()["r"] == {"job"}


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_apart", [True, False])
@pytest.mark.parametrize("other", "rb")
def test_replacement_by_a_rover_with_the_same_lag_is_not_reported(other, is_apart):
    field = Field()
    field.write("a", b"open")
    field.publish("b", "heartbeat", b"1")
    field.wait(1)
    field.partition(APART if is_apart else AWAY)
    field.write(other, b"done")
    assert not field.reports_at_home()
    assert field.retained("a") == {"job": b"done"}


def test_replacement_just_after_a_brief_link_is_not_reported():
    field = Field()
    field.partition(APART)
    for name in "ar":
        field.boot_behind(name, LAG_MS)
    field.write("a", b"open")
    field.connect(("a", "r"))
    field.run(20)
    field.partition(APART)
    field.run(1_000)
    field.write("r", b"done")
    assert not field.reports_at_home()
    assert field.retained("a") == {"job": b"done"}


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "writes",
    [
        [("a", b"old"), ("home", b"new")],
        [("home", b"same"), ("a", b"same")],
        [("home", b""), ("a", b"")],
    ],
)
def test_nothing_is_reported_if_the_result_is_right(writes):
    field = Field()
    for write in writes:
        field.write(*write)
    assert not field.reports_at_home()


@pytest.mark.interpreted
def test_only_the_latest_writes_are_remembered(monkeypatch):
    monkeypatch.setattr(early_writes, "RETAINED_ENTRIES_MAX", 2)
    field = Field()
    for topic in "xyz":
        field.write("home", b"old", topic)
        field.write("a", b"new", topic)
    assert field.reports_at_home() == {"a": {"y", "z"}}
