"""A sensor that fails is restarted, and its problems are reported."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from flockmq import testing
from flockmq_agent.contract.errors import NoAnswer, SensorError
from flockmq_agent.core.interfaces.sensor import SensorReport
from flockmq_agent.sensors.runner import PAUSE_S_MAX, SensorRunner


class Sensor:
    """In each run, yields one observation and raises the next error; ends after the last error."""

    ttl_ms = 1_000

    def __init__(self, *errors):
        self.errors = list(errors)

    async def observations(self):
        yield len(self.errors)
        if self.errors:
            raise self.errors.pop(0)


class Unplugged(Sensor):
    """Yields nothing until its last error."""

    async def observations(self):
        if self.errors:
            raise self.errors.pop(0)
        yield 0


def run(sensor, monkeypatch):
    """Return the observations, the pauses and the runner."""
    seen, pauses = [], []

    async def take(observation):
        seen.append(observation)

    async def sleep(pause_s):
        pauses.append(pause_s)

    monkeypatch.setattr("asyncio.sleep", sleep)
    # On a busy machine, the runner would also pause for other tasks.
    monkeypatch.setattr("flockmq_agent.sensors.runner.BLOCKING_S", float("inf"))
    runner = SensorRunner("lot-1", sensor, take)
    assert runner.report() is None
    asyncio.run(runner.run())
    return seen, pauses, runner


def test_failed_sensor_restarts_after_growing_pauses(monkeypatch, caplog):
    gone = OSError(5, "Input/output error")
    seen, pauses, runner = run(Unplugged(*[gone] * 9), monkeypatch)
    assert seen == [0]
    assert pauses == [1, 2, 4, 8, 16, 32, PAUSE_S_MAX, PAUSE_S_MAX, PAUSE_S_MAX]
    assert msgspec.to_builtins(runner.report()) == {
        "source": "tests.agent.sensors.test_runner",
        "state": "ended",
        "last_problem": "OSError: [Errno 5] Input/output error",
        "counters": {"failures": 9},
    }
    assert caplog.text.count("Traceback") == 1


@pytest.mark.parametrize("works_s", [0, 5])
@pytest.mark.virtual_time
async def test_sensor_that_works_in_between_restarts_soon(works_s):
    times = []

    class Flaky:
        ttl_ms = 1_000

        async def observations(self):
            yield len(times)
            await asyncio.sleep(works_s)
            if len(times) < 8:
                raise OSError

    async def take(_):
        times.append(asyncio.get_running_loop().time())

    runner = SensorRunner("lot-1", Flaky(), take)
    await asyncio.sleep(1)
    await runner.run()
    assert times == [1 + (works_s + 1) * number for number in range(8)]


def test_sensor_stays_off_after_sensor_error(monkeypatch):
    seen, pauses, runner = run(
        Sensor(SensorError("no camera 7; plug it in"), OSError()), monkeypatch
    )
    assert (seen, pauses) == ([2], [])
    assert runner.report().state == "failed"
    assert runner.report().last_problem == "no camera 7; plug it in"


def test_rejections_are_counted_and_each_reason_logged_once(caplog):
    runner = SensorRunner("lot-1", Sensor(), None)
    for _ in range(3):
        runner.reject("reading", "standing: 3 values")
        runner.reject("reading", "pose: NaN")
        runner.reject("sighting", "its id 'Row_1'")
    report = runner.report()
    assert report.state == "starting"
    assert report.counters == {"readings rejected": 6, "sightings rejected": 3}
    assert report.last_problem == "sighting rejected: its id 'Row_1'"
    assert len(caplog.records) == 3


def test_sensor_whose_question_nobody_answered_restarts(monkeypatch):
    seen, pauses, _ = run(Sensor(NoAnswer("no answer from objects: late")), monkeypatch)
    assert (seen, pauses) == ([1, 0], [1])


def test_sensor_itself_says_why_it_is_away():
    class Camera(Sensor):
        def report(self):
            return SensorReport("camera 0", "away", "unplugged", {}, "cpu")

    runner = SensorRunner("lot-1", Camera(), None)
    runner.reject("reading", "standing: 3 values")
    assert runner.report().last_problem == "unplugged"


def test_report_includes_the_sensors_own():
    class Camera(Sensor):
        def report(self):
            return SensorReport("camera 0", "no frames", "unplugged", {"frames": 4}, "cpu")

    runner = SensorRunner("lot-1", Camera(), None)
    assert msgspec.to_builtins(runner.report()) == {
        "source": "camera 0",
        "state": "no frames",
        "last_problem": "unplugged",
        "counters": {"frames": 4},
        "runs_on": "cpu",
    }


@pytest.mark.parametrize("given", [None, {"ppm": 5}, TypeError("it needs a value")])
def test_sensor_may_have_a_method_report_for_something_else(given, caplog):
    class Gas(Sensor):
        def report(self):
            if isinstance(given, Exception):
                raise given
            return given

    runner = SensorRunner("lot-1", Gas(), None)
    runner.reject("reading", "too long")
    for _ in range(2):
        assert runner.report().state == "starting"
    assert sum("returns no SensorReport" in record.message for record in caplog.records) == 1


def test_report_that_failed_once_is_used_later(caplog):
    """The sensor may not have started yet."""

    class Gas(Sensor):
        def report(self):
            return SensorReport("gas", "delivering", "", {"samples": self.samples})

    sensor = Gas()
    runner = SensorRunner("lot-1", sensor, None)
    assert [runner.report() for _ in range(2)] == [None, None]
    sensor.samples = 3
    assert runner.report().counters == {"samples": 3}
    assert len(caplog.records) == 1


def test_sensor_may_report_no_counters():
    class Gas(Sensor):
        def report(self):
            return SensorReport("gas", "delivering", "", None)

    assert SensorRunner("lot-1", Gas(), None).report().counters == {}


@pytest.mark.parametrize("counters", [["frames", 4], {"frames": "many"}, 4])
def test_report_with_odd_counters_is_named_and_harms_nothing(counters, caplog):
    class Gas(Sensor):
        def report(self):
            return SensorReport("gas", "delivering", None, counters)

    runner = SensorRunner("lot-1", Gas(), None, has_name=True)
    assert runner.report().counters == {}
    assert runner.state == "starting"
    assert "the sensor's report() is not used" in caplog.text


def test_sensor_that_gives_nothing_is_not_called_delivering(monkeypatch):
    monkeypatch.setattr("flockmq_agent.sensors.runner.QUIET_S", 0)
    report = SensorRunner("lot-1", Sensor(), None).report()
    assert (report.state, "quiet_s" in msgspec.to_builtins(report)) == ("starting", True)


def test_sensor_whose_readings_are_all_rejected_does_not_deliver(monkeypatch):
    now_s, states = 0.0, []
    monkeypatch.setattr(
        "flockmq_agent.sensors.runner.time", SimpleNamespace(monotonic=lambda: now_s)
    )

    class Broken:
        ttl_ms = 10_000

        async def observations(self):
            nonlocal now_s
            for is_valid in (False, True, False, False, True):
                now_s += 40
                yield is_valid
                states.append(runner.state)

    async def take(is_valid):
        if not is_valid:
            runner.reject("reading", "celsius is NaN")

    runner = SensorRunner("lot-1", Broken(), take)
    testing.run(runner.run())  # the runner pauses after a sensor that seems to block
    assert states == ["starting", "delivering", "delivering", "away", "delivering"]
