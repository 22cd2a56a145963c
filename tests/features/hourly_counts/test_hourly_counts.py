"""Each hour gets one value, whatever clock, disk and sensors do."""

import asyncio
import math
from collections import defaultdict
from random import Random

import numpy as np
import pytest

from flockmq.features.hourly_counts import part as hourly_counts
from flockmq_agent.core.optional_names.hourly import HourlyConfig
from flockmq_agent.core.parts.events import CountEvent
from flockmq_agent.core.privacy_noise import noise
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files import state_file
from tests.features.hourly_counts.here import START, VISITORS, Here


@pytest.fixture
def quiet(monkeypatch):
    """Add no noise."""
    monkeypatch.setattr(hourly_counts, "noise", lambda size, scale: np.zeros(size, np.int64))


@pytest.mark.slow
def test_mean_noise_is_that_of_the_formula(tmp_path, monkeypatch):
    """Epsilon 1 for ten sightings: 10."""
    counts, number = Here(tmp_path).counts, 100_000
    drawn = iter(noise(number, VISITORS.times / VISITORS.epsilon, Random(1).randbytes))
    monkeypatch.setattr(hourly_counts, "noise", lambda size, scale: [next(drawn)] * (scale == 10))
    messages = [counts._with_noise(1, {"visitors": 500})["visitors"] for _ in range(number)]
    q = math.exp(-1 / 10)
    assert messages[0].noise == round(2 * q / (1 - q * q), 1) == 10.0
    errors = np.array([each.count for each in messages]) - 500
    assert abs(errors).mean() == pytest.approx(2 * q / (1 - q * q), rel=0.01)
    assert abs(errors.mean()) < 0.1


def test_count_is_never_below_zero(tmp_path):
    counts = Here(tmp_path).counts
    assert min(counts._with_noise(1, {})["visitors"].count for _ in range(100)) == 0


def test_hour_is_published_when_it_is_over_also_without_sightings(tmp_path, quiet):
    here = Here(tmp_path)
    here.see(3)
    here.look()
    assert here.sent == []
    here.hour += 1
    here.see(2)  # before the device looks at the clock
    here.look()
    assert here.sent == [("visitors", START, 3)]
    here.hour += 1
    here.look()
    here.hour += 1
    here.look()
    assert here.sent[1:] == [("visitors", START + 1, 2), ("visitors", START + 2, 0)]


@pytest.mark.slow
@pytest.mark.parametrize("sensor", ["door", "sensor"])
def test_hour_in_which_the_sensor_was_silent_throughout_has_no_value(tmp_path, quiet, sensor):
    here = Here(tmp_path)
    for states in (["delivering", "away"], ["away", "away"], ["away", "opening"], ["away"]):
        for state in states:
            here.sensors = {sensor: state, "yard": "delivering"}
            here.look()
        here.start()
        here.hour += 1
    assert sorted(set(here.sent)) == [("visitors", START, 0), ("visitors", START + 2, 0)]


def test_silence_of_another_sensor_takes_no_value_away(tmp_path, quiet):
    here = Here(tmp_path, VISITORS, HourlyConfig(name="all", count="count/entry"))
    here.sensors = {"doo": "away", "yard": "delivering"}
    here.look()
    here.hour += 1
    here.look()
    assert here.sent == [("visitors", START, 0), ("all", START, 0)]


@pytest.mark.slow
def test_value_is_sent_again_after_a_crash(tmp_path):
    here = Here(tmp_path)
    here.see(20)
    here.look()
    here.hour += 1
    for _ in range(5):
        here.look()
        here.start()
    assert len(here.sent) == 5
    assert len(set(here.sent)) == 1


@pytest.mark.slow
def test_value_waits_for_the_mesh(tmp_path):
    here = Here(tmp_path)
    here.look()
    here.is_full = True
    for _ in range(3):
        here.hour += 1
        here.look()
    here.is_full = False
    here.look()
    assert [hour for _, hour, _ in here.sent] == [START, START + 1, START + 2]


@pytest.mark.slow
def test_present_hour_goes_on_after_a_restart(tmp_path, quiet):
    risen = HourlyConfig(name="visitors", count="sensor/shop/door/passed")
    here = Here(tmp_path, risen)
    here.see(40)
    here.see(42)
    asyncio.run(here.counts.stop())
    here.start()
    here.see(45)  # the sensor went on
    here.see(1)  # it was reset
    here.see(2)
    here.look()
    here.hour += 2
    here.start()
    here.see(90)  # nobody knows in which hour
    here.see(91)
    here.look()
    here.hour += 1
    here.look()
    assert here.sent == [("visitors", START, 6), ("visitors", START + 2, 1)]


@pytest.mark.slow_cases
@pytest.mark.parametrize("hours", [0.01, 3, 5_000])
def test_clock_that_goes_back_gives_no_second_value(tmp_path, quiet, hours):
    here = Here(tmp_path)
    here.see(1)
    here.hour += 1
    here.see(2)
    here.look()
    here.hour -= hours
    here.see(4)
    here.look()
    here.hour += hours
    here.see(8)
    here.look()
    here.hour += 1
    here.look()
    values = dict(each[1:] for each in here.sent)
    assert len(values) == len(here.sent)
    assert values[START] == 1
    assert values[START + 1] == (10 if hours < 1 else 8)


def test_clock_that_was_ahead_stops_nothing(tmp_path, quiet):
    here = Here(tmp_path)
    here.see(1)
    here.hour += 80_000
    here.see(2)
    here.look()
    here.hour -= 80_000
    here.see(4)  # its hour has a value
    assert "the present hour is left out" in here.report().problem
    here.hour += 1
    here.see(8)
    here.look()
    here.hour += 1
    here.look()
    assert here.sent == [("visitors", START, 1), ("visitors", START + 1, 8)]


def test_clock_that_is_not_set_counts_nothing(tmp_path):
    here = Here(tmp_path)
    here.hour = 5
    here.see(1)
    here.look()
    assert "clock is not set" in here.report().problem
    here.hour = START
    here.look()
    assert here.sent == []
    assert here.report().problem == ""


@pytest.mark.long
def test_no_hour_has_two_values_and_no_sighting_counts_twice(tmp_path, quiet):
    """A clock that jumps, crashes at any step, and a disk that is full at times."""
    random, here, seen = Random(2), Here(tmp_path), 0
    write = state_file.write_file

    def may_fail(*arguments, **options):
        if random.random() < 0.3:
            raise SecretUnusable("full")
        write(*arguments, **options)

    state_file.write_file = may_fail
    try:
        for _ in range(500):
            here.hour += random.choice((0, 0.2, 0.2, 0.2, 1, 1, 5, -0.1, -1, -6, 200, -190))
            number = random.randrange(4)
            seen += number
            here.see(number)
            match random.randrange(4):
                case 0:
                    here.look()
                case 1:  # killed before it is published
                    here.counts._follow_clock()
                    asyncio.run(here.counts._ledger.save())
                    here.start()
                case 2:
                    here.start()
    finally:
        state_file.write_file = write
    values = defaultdict(set)
    for _, hour, count in here.sent:
        values[hour].add(count)
    assert len(values) > 50
    assert all(len(each) == 1 for each in values.values())
    assert sum(min(each) for each in values.values()) <= seen


def test_nothing_is_published_until_it_can_be_written(tmp_path, monkeypatch, quiet, caplog):
    here = Here(tmp_path)
    here.see(1)

    def full(path, content, *, secret):
        raise SecretUnusable(f"{path} cannot be written: No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr(state_file, "write_file", full)
        for _ in range(3):
            here.hour += 1
            here.look()
            here.see(2)
        assert here.sent == []
        assert "No space left on device" in here.report().problem
        assert len(caplog.messages) == 1
    here.look()
    assert here.sent == [("visitors", START, 1), *(("visitors", START + n, 2) for n in (1, 2))]
    assert here.report().problem == ""


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    "content", [b"{", b"", b"[]", b'{"hour": -1}', b'{"over": [[1]]}', b"\xff"]
)
def test_damaged_ledger_is_kept_and_the_present_hour_left_out(tmp_path, content, quiet, caplog):
    (tmp_path / "hourly.json").write_bytes(content)
    here = Here(tmp_path)
    here.see(1)
    here.look()
    (tmp_path / "hourly.json").unlink()  # as if it was killed in the middle of this
    here.start()
    here.see(1)
    here.look()
    assert (tmp_path / "hourly.json.damaged-1").read_bytes() == content
    assert "hourly.json is damaged" in caplog.text
    here.hour += 1
    here.see(2)
    here.look()
    here.hour += 1
    here.look()
    assert here.sent == [("visitors", START + 1, 2)]


def test_values_that_are_no_counts_are_reported_and_change_nothing(tmp_path, quiet):
    here = Here(tmp_path, VISITORS, HourlyConfig(name="other", count="sensor/+/door/missing"))

    def problem():
        return here.report().values["visitors"]

    assert problem() == "there is no value at sensor/+/door/passed yet"
    here.see(b'{"Passed": 2}')
    assert problem() == "door has no passed; it has Passed"
    here.see(2)
    assert problem() == ""
    for value in (-3, 0.5, "many", [1, -1], 10**9):
        here.see(value)
        assert problem().startswith("passed of door: ")
    for payload in (b"", b"[]", b'{"passed": NaN}', b'{"passed": null}', b"{" * 99, b"\xff"):
        here.see(payload)
    here.see(5, origin="bank")
    here.see(5, rebuild=True)
    here.see(5, name="window")
    here.hour += 1
    here.look()
    assert here.sent == [("visitors", START, 2), ("other", START, 0)]


def test_all_that_sensors_count_can_be_used(tmp_path, quiet):
    counted = {
        "people": "sensor/+/door/lines.entry.in",
        "cars": "sensor/shop/+/vehicles",
        "stopped": "count/obstacles",
    }
    here = Here(tmp_path, *(HourlyConfig(name=name, count=path) for name, path in counted.items()))
    for total in (7, 9):
        here.see({"entry": {"in": total, "out": 70 * total}}, field="lines")
    for vehicles in ([0, 3], [1, 1], [1, 4]):
        here.see(vehicles, name="north", field="vehicles")
        here.see(vehicles, name="south", field="vehicles")
    here.counts._add(CountEvent([("obstacles", 2), ("obstacles", -1), ("entry", 5)]))
    here.hour += 1
    here.look()
    assert here.sent == [("people", START, 2), ("cars", START, 8), ("stopped", START, 2)]


def test_a_hundred_names(tmp_path):
    names = [f"n-{number}" for number in range(100)]
    here = Here(tmp_path, *(HourlyConfig(name=name, count="sensor/+/+/passed") for name in names))
    here.look()
    here.hour += 1
    here.look()
    assert [name for name, *_ in here.sent] == names
    here.hourly = here.hourly[:1]
    here.start()
    here.look()
    assert [name for name, *_ in here.sent[100:]] == names[:1]
