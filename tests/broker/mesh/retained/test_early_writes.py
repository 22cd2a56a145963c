"""A write with an early date beats an older one, and still loses to an ordinary replacement.

The rovers a - r - b have booted without the right time. The device `home` has it, and is out of reach of b.
"""

from itertools import permutations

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

    def value_at_home(self, topic="job"):
        """Let all meet, and return the value on which they agree."""
        self.heal()
        self.wait(8)
        (value,) = {self.retained(name).get(topic, b"") for name in self.devices}
        return value


@pytest.mark.slow_cases
@pytest.mark.parametrize("gets_time", [False, True])
@pytest.mark.parametrize(
    ("old_bytes", "new_bytes"), [(1, 1), (0, 1), (1, 0), (300_000, 0), (1, 300_000)]
)
def test_write_with_an_early_date_beats_an_older_one(old_bytes, new_bytes, gets_time):
    field = Field()
    field.write("home", old := b"o" * old_bytes)
    field.write("a", b"n" * new_bytes)
    if gets_time:
        field.get_time("a")
    assert field.value_at_home() == b"n" * new_bytes
    assert old not in field.payloads("a"), "the writer's subscribers never get the older value"


@pytest.mark.slow_cases
@pytest.mark.parametrize("order", list(permutations(["a", "b", "home"])))
def test_last_of_three_writes_without_contact_wins(order):
    field = Field()
    field.partition(APART)
    for name in "arb":
        field.boot_behind(name, LAG_MS + HOUR_MS * (name == "a"))
    field.wait(2)
    for name in order:
        field.write(name, name.encode())
    assert field.value_at_home() == order[-1].encode()


def test_write_beats_an_older_one_that_was_redated():
    field = Field()
    field.boot_behind("home", LAG_MS)
    field.write("home", b"old")
    field.write("b", b"new")
    field.get_time("home")
    assert field.value_at_home() == b"new"


def test_write_beats_a_compacted_tombstone():
    field = Field()
    field.write("home", b"")
    field.set_wall_clock("home", skew_ms=21 * 24 * HOUR_MS, synchronised=True)
    field.devices["home"].running._expiry.purge_tombstones(field.now_ns)
    field.write("b", b"new")
    assert field.value_at_home() == b"new"


def test_device_defends_the_write_of_a_program_that_has_ended():
    field = Field()
    field.partition(APART)
    field.devices["a"].running.act_as_program()
    field.connect(("a", "r"))
    field.write("home", b"old")
    field.write("a", b"new")
    field.kill("a", disk_lost=True)
    field.restart("a")
    assert field.value_at_home() == b"new"


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_apart", [True, False])
@pytest.mark.parametrize("other", "rb")
def test_replacement_by_a_rover_with_the_same_lag_stays(other, is_apart):
    field = Field()
    field.write("a", b"open")
    field.publish("b", "heartbeat", b"1")
    field.wait(1)
    field.partition(APART if is_apart else AWAY)
    field.write(other, b"done")
    field.wait(6)
    field.kill(other)  # it no longer knows when it wrote
    field.get_time(other)
    field.restart(other)
    assert field.value_at_home() == b"done"


def test_replacement_just_after_a_brief_link_stays():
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
    assert field.value_at_home() == b"done"


def test_only_the_latest_writes_are_defended(monkeypatch):
    monkeypatch.setattr(early_writes, "RETAINED_ENTRIES_MAX", 2)
    field = Field()
    for topic in "xyz":
        field.write("home", b"old", topic)
        field.write("a", b"new", topic)
    assert [field.value_at_home(topic) for topic in "xyz"] == [b"old", b"new", b"new"]
