"""When rules act: at once on a change, and exactly at a deadline. Time is virtual."""

import asyncio
import time

import pytest

from flockmq.features.rules import part
from flockmq.features.rules.engine import RuleEngine
from flockmq.testing import LocalFleet, until
from tests.agent.world.floor_messages import scan, thing

pytestmark = pytest.mark.virtual_time

READING = "flock/v1/home/sensor/pump/air"
EXACT_S = 0.005
GAS = {"when": "sensor/+/+/ppm", "above": 10}


class Watched:
    """A reporting device, and a neighbour with a rule whose commands are recorded with their times."""

    def __init__(self, fleet):
        self.fleet, self.commands = fleet, []

    async def start(self, rule, **tables):
        publish = [{"topic": "fan", "on": "ON", "off": "OFF"}]
        rule = {"name": "gas", "publish": publish, **rule}
        self.device = await self.fleet.add_device({"device": "hall", "rule": [rule], **tables})
        self.device.node.subscribe(self._note, prefixes=("fan",))
        await asyncio.sleep(12.137)  # out of step with all periods
        assert self.device.report()["rules"]["gas"]["acts"]

    def _note(self, batch):
        self.commands += [(each.payload.decode(), time.monotonic()) for each in batch]

    def publish(self, payload, topic=READING):
        self.fleet["pump"].publish_nowait(topic, payload)
        return time.monotonic()

    async def time_of(self, number, payload):
        await until(lambda: len(self.commands) >= number, f"command {number}")
        assert self.commands[number - 1][0] == payload
        return self.commands[number - 1][1]


@pytest.fixture
async def hall():
    async with LocalFleet("pump") as fleet:
        yield Watched(fleet)


def exactly(at_s):
    return pytest.approx(at_s + EXACT_S / 2, abs=EXACT_S / 2 + 1e-6)


@pytest.mark.slow
async def test_rule_acts_at_once_and_at_the_end_of_its_pause(hall):
    await hall.start(GAS | {"pause_s": 3.3})
    began_s = hall.publish({"ppm": 11})
    assert await hall.time_of(1, "ON") == exactly(began_s)
    ended_s = hall.publish({"ppm": 9})
    assert await hall.time_of(2, "OFF") == exactly(ended_s)
    hall.publish({"ppm": 11})
    assert await hall.time_of(3, "ON") == exactly(began_s + 3.3)


async def test_shortest_interruption_starts_for_s_again(hall):
    await hall.start(GAS | {"for_s": 0.33})
    for ppm in (11, 9, 11):
        await asyncio.sleep(0.02)
        began_s = hall.publish({"ppm": ppm})
    assert await hall.time_of(1, "ON") == exactly(began_s + 0.33)


@pytest.mark.slow
async def test_silence_begins_and_ends_on_time(hall):
    await hall.start({"when": "sensor/+/+/ppm", "silent_s": 1.23})
    last_s = hall.publish({"ppm": 1})
    assert await hall.time_of(1, "ON") == exactly(last_s + 1.23)
    again_s = hall.publish({"ppm": 1})
    assert await hall.time_of(2, "OFF") == exactly(again_s)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("values", [(1, 2), (1, 11)])
async def test_flood_causes_few_evaluations_and_its_last_value_counts(hall, monkeypatch, values):
    await hall.start(GAS | {"for_s": 1})
    evaluate, calls = RuleEngine.evaluate, []
    monkeypatch.setattr(RuleEngine, "evaluate", lambda *all_: calls.append(1) or evaluate(*all_))
    for number in range(300):
        for _ in range(10):
            hall.publish({"ppm": values[number % 2]})
        await asyncio.sleep(0.005)
    burst = part.CHECKS_PER_S / part.EVALUATION_CHECKS
    assert len(calls) <= 1.5 / part.FLOOD_S + burst
    hall.publish({"ppm": 11})
    await hall.time_of(1, "ON")
    await asyncio.sleep(3)
    ended_s = hall.publish({"ppm": 1})
    assert await hall.time_of(2, "OFF") == exactly(ended_s)


@pytest.mark.slow
async def test_alert_about_a_zone_outlasts_its_observer(hall):
    floor = {"frame": "hall", "zones": {"press": [[3, 1], [5, 1], [5, 3], [3, 3]]}}
    await hall.start({"when": "floor/hall/zones.press.person", "above": 0}, floor=floor)
    topic = "flock/v1/home/tracks/pump/door"
    entered_s = hall.publish(scan(thing(1, 4, 2)).payload, topic)
    assert await hall.time_of(1, "ON") == exactly(entered_s)
    await asyncio.sleep(5)
    status = hall.device.report()["rules"]["gas"]
    assert status["on"] == 1
    assert status["problem"].startswith("the zone press is not watched")
    for _ in range(3):  # one scan after a failure may have missed the person
        await asyncio.sleep(0.6)
        left_s = hall.publish(scan().payload, topic)
    assert await hall.time_of(2, "OFF") == exactly(left_s)


@pytest.mark.slow
async def test_zone_is_unwatched_as_soon_as_its_observer_expires(hall):
    floor = {"frame": "hall", "zones": {"press": [[3, 1], [5, 1], [5, 3], [3, 3]]}}
    rule = {"when": "floor/hall/zones.press.watched", "equals": False, "pause_s": 1}
    await hall.start(rule, floor=floor)
    await hall.time_of(1, "ON")
    seen_s = hall.publish(scan(ttl_ms=2_345).payload, "flock/v1/home/tracks/pump/door")
    assert await hall.time_of(2, "OFF") == exactly(seen_s)
    assert await hall.time_of(3, "ON") == pytest.approx(seen_s + 2.345, abs=EXACT_S)
