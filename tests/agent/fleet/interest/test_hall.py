"""Real devices in a row on virtual time: each pays for its surroundings, and every reader still gets its due."""

import asyncio
import time
from collections import Counter

import aiohttp
import aiomqtt
import pytest

from flockmq.features.http.page.topics import TopicTree
from flockmq.testing import LocalFleet, run
from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.floor import Coverage, TrackReport
from flockmq_agent.world.floor.ground import EVERYWHERE, Need
from flockmq_agent.world.summaries.agreement import shared_digest
from tests.agent.world.floor_messages import thing
from tests.features.hall.commands.robots import controller, curve_settings

FAR, NEAR = "flock/v1/home/tracks/far/door", "flock/v1/home/tracks/near/door"
POSE, SPEED = "flock/v1/home/sensor/far/pose", "robots/far/speed"
PRESS = [[98, -1], [100, -1], [100, 1], [98, 1]]


class Hall:
    """A robot at the origin, linked through the camera `near` to the robot `far`, which is 100 m away."""

    def __init__(self, fleet):
        self.fleet, self.heard, self.x_m = fleet, Counter(), 0
        self.speed = b"1"
        self.places = {"near": 0, "far": 100}
        self.tracks = {"near": (thing(1, 3, 0),), "far": (thing(2, 103, 0),)}

    async def start(self, **tables):
        floor = {"frame": "hall", "pose": "pose"}
        await self.fleet.add_device({"device": "near"})
        far = await self.fleet.add_device(
            {"device": "far", "floor": floor | {"zones": {"press": PRESS}}}
        )
        self.robot = await self.fleet.add_device({"device": "robot", "floor": floor} | tables)
        self.world = self.robot._world
        if "command" not in tables:
            self.world.floor_state.needs.add(Need("", EVERYWHERE, frozenset()))
        self.robot.node.subscribe(
            lambda batch: self.heard.update(each.topic for each in batch if each.origin != "robot"),
            takes_samples=True,
        )
        far.node.demand.sample(SPEED, 2_000)
        await self.scan(50)

    async def scan(self, times=10):
        """Return how many messages the robot has got on each topic."""
        self.heard.clear()
        for _ in range(times):
            for name, x in (("robot", self.x_m), ("far", self.places["far"])):
                pose = {"x_m": x, "y_m": 0, "heading_rad": 0}
                self.fleet.device(name).node.publish_nowait(
                    f"flock/v1/home/sensor/{name}/pose", pose
                )
            for name, x in self.places.items():
                covers = Coverage(((x - 5, -5), (x + 5, -5), (x + 5, 5), (x - 5, 5)))
                report = TrackReport("hall", 2_500, 100, self.tracks[name], covers=covers)
                self.fleet.device(name).node.publish_nowait(
                    f"flock/v1/home/tracks/{name}/door", encode(report)
                )
            self.fleet.device("far").node.leased_topics.publish(SPEED, self.speed, 300, b"0.2")
            await asyncio.sleep(0.1)
        return self.heard

    async def until_sample(self, topic):
        while not (await self.scan(1))[topic]:
            pass


@pytest.fixture
def in_hall():
    def play(script, **tables):
        async def main():
            async with LocalFleet(links=[("robot", "near"), ("near", "far")]) as fleet:
                await (hall := Hall(fleet)).start(**tables)
                await script(hall)
                assert not [each for each in hall.robot._parts.problems() if each.kind == "part"]

        run(main(), timeout=600)

    return play


@pytest.mark.slow
def test_distant_topics_come_as_samples_that_keep_the_world_whole(in_hall):
    async def script(hall):
        heard = Counter()
        for _ in range(36):
            heard += await hall.scan(1)
            hall.world.expire_until(time.monotonic_ns())
            snapshot = hall.world.snapshot()
            assert (len(snapshot.objects), set(snapshot.floor().poses)) == (2, {"robot", "far"})
            assert shared_digest(snapshot) == shared_digest(
                hall.fleet.device("far")._world.snapshot()
            )
        assert [heard[each] for each in (NEAR, FAR, POSE, SPEED)] == [36, 2, 2, 2]
        assert hall.robot.report()["sampled_topics"] == 4
        assert len(hall.robot.world.snapshot().objects) == 2
        await hall.scan(1)
        assert (await hall.scan())[FAR] == hall.heard[POSE] == 10

    in_hall(script)


@pytest.mark.slow
def test_distant_zone_is_never_taken_for_empty(in_hall):
    async def script(hall):
        await hall.until_sample(FAR)
        hall.tracks["far"] = (thing(2, 99, 0),)
        await hall.scan(1)
        assert hall.world.floor("hall").zones["press"].count() == 1

    in_hall(script)


@pytest.mark.long
def test_driving_robot_has_the_ground_before_it_is_in_reach_and_drops_the_ground_behind(in_hall):
    async def script(hall):
        hall.x_m = 65
        while hall.x_m < 85:
            hall.x_m += 0.3
            assert (await hall.scan(1))[FAR] or hall.x_m < 78
        assert (await hall.scan(18))[NEAR] == 1

    in_hall(script)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("who", ["robot", "far"])
def test_jump_of_either_side_is_followed_at_once(in_hall, who):
    async def script(hall):
        await hall.until_sample(FAR)
        hall.x_m = hall.places["far"] = 100 if who == "robot" else 0
        await hall.scan(2)
        assert (await hall.scan())[FAR] == 10

    in_hall(script)


@pytest.mark.slow
def test_nearest_without_a_range_gets_each_report_of_the_nearest_object_however_far(in_hall):
    async def script(hall):
        hall.tracks["near"] = ()
        await hall.scan(11)
        assert (await hall.scan())[FAR] == 10

    in_hall(script)


@pytest.mark.long
def test_first_object_of_an_empty_hall_is_the_nearest_at_once(in_hall):
    async def script(hall):
        hall.tracks = {"near": (), "far": ()}
        await hall.scan(40)
        await hall.until_sample(FAR)
        assert not (await hall.scan(1))[FAR]
        hall.tracks["far"] = (thing(2, 103, 0),)
        assert (await hall.scan())[FAR] == 10

    in_hall(script)


@pytest.mark.slow
def test_query_nearest_follows_a_distant_person_beside_a_near_pallet(in_hall):
    async def script(hall):
        hall.tracks["near"] = (thing(1, 3, 0, kind="pallet"),)
        async with aiomqtt.Client("127.0.0.1", hall.robot.port) as client:
            await client.subscribe("local/flockmq/floor/hall/nearest")
            await hall.scan(12)
            assert (await hall.scan())[FAR] == 10

    in_hall(script)


@pytest.mark.long
def test_curve_on_sampled_ground_reaches_its_controller_and_its_vehicle_elsewhere(in_hall):
    async def script(hall):
        far = hall.fleet.device("far")
        async with (
            controller(hall.robot, "speed") as here,
            controller(far, "speed") as there,
            controller(far, "agv/do") as vehicle,
        ):
            hall.x_m = 96
            await hall.scan(70)  # such a jump is suspect for five seconds
            for each in (here, there):
                each.got.clear()
            await hall.scan(25)
            assert (set(there.got), vehicle.last) in (({1.5}, None), ({1.5}, "resume"))
            hall.tracks["far"] += (thing(3, 96.5, 0),)
            await hall.scan(1)
            assert (there.last, vehicle.last) == (0, "pause")
            assert len(there.got) == pytest.approx(len(here.got), abs=1)  # one may be on its way

    pause = {"topic": "agv/do", "at": 0, "until": 0.3, "on": '"pause"', "off": '"resume"'}
    in_hall(script, command=curve_settings(pause=pause, fallback=0, watched=False)["command"])


@pytest.mark.long
def test_rule_about_watched_hears_of_a_short_gap_beside_a_rule_about_other_ground(in_hall):
    async def script(hall):
        async with controller(hall.robot, "flock/v1/home/alert/#") as alerts:
            await hall.scan(61)
            alerts.got.clear()
            beside = Coverage(((102, -5), (105, -5), (105, 5), (102, 5)))
            blind = encode(TrackReport("hall", 2_500, 100, (), covers=beside))
            hall.fleet.device("far").node.publish_nowait(FAR, blind)
            await asyncio.sleep(0.02)
            assert "on" in [each["state"] for each in alerts.got]

    rules = [
        {"name": "blind", "when": "floor/hall/zones.press.watched", "equals": False},
        {"name": "close", "when": "floor/hall/nearest.distance_m", "below": 1},
    ]
    in_hall(script, rule=rules)


@pytest.mark.long
@pytest.mark.parametrize("tables", [{}, {"command": curve_settings(watched=False)["command"]}])
def test_open_page_gets_every_report_unless_it_is_a_robots(in_hall, tables):
    async def script(hall):
        port = hall.robot.report()["http"]["address"].rpartition(":")[2]
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as browser:
            async with browser.post("/page/enter", json={}) as answer:
                ticket = {"ticket": (await answer.json())["ticket"]}
            async with browser.ws_connect("/page/live", params=ticket) as feed:
                assert "2-a" in await feed.receive_str()
                await hall.scan(11)
                assert (await hall.scan(18))[FAR] == (1 if tables else 18)

    in_hall(script, http={"host": "127.0.0.1", "port": 0}, **tables)


@pytest.mark.slow
def test_page_shows_no_fallback_between_the_samples_of_a_command_but_after_the_last(in_hall):
    async def script(hall):
        (tree := TopicTree(hall.robot.node)).watch(True)
        await hall.until_sample(SPEED)
        await hall.scan()
        assert tree.value(SPEED)["text"] == "1"
        hall.fleet.cut("far")
        await asyncio.sleep(2.1)
        assert tree.value(SPEED)["text"] == "0.2"

    in_hall(script)


@pytest.mark.slow
def test_new_controller_gets_no_sample_that_a_stop_has_replaced(in_hall):
    async def script(hall):
        await hall.until_sample(SPEED)
        hall.speed = b"0"
        await hall.scan(1)
        async with aiomqtt.Client("127.0.0.1", hall.robot.port) as client:
            await client.subscribe(SPEED)
            await asyncio.sleep(0.02)
            await hall.scan(1)
            assert (await anext(client.messages)).payload == b"0"

    in_hall(script)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("is_cut", [False, True])
def test_new_controller_gets_each_command_and_a_fallback_only_if_none_comes(in_hall, is_cut):
    async def script(hall):
        await hall.until_sample(SPEED)
        await hall.scan(5)
        if is_cut:
            hall.fleet.cut("far")
        commands, got = hall.robot.messages(SPEED), []

        async def read():
            async for each in commands:
                got.append(each.payload)  # noqa: PERF401 - the task is cancelled

        reading = asyncio.create_task(read())
        await asyncio.sleep(0.02)
        await hall.scan()
        reading.cancel()
        assert got == ([b"0.2"] if is_cut else [b"1"] * 10)

    in_hall(script)


@pytest.mark.parametrize(
    ("topic_filter", "lag"),
    [
        ("flock/#", 1),
        (f"$share/all/{FAR}", 1),
        ("local/flockmq/floor/hall/objects", 11),
        ("local/flockmq/floor/hall/zone/press", 11),
    ],
)
@pytest.mark.slow
@pytest.mark.long_cases
def test_subscription_is_a_reader_also_while_its_client_is_away(in_hall, topic_filter, lag):
    async def script(hall):
        async with aiomqtt.Client(
            "127.0.0.1", hall.robot.port, identifier="c", clean_session=False
        ) as client:
            await client.subscribe(topic_filter, qos=1)
        await hall.scan(lag)
        assert (await hall.scan())[FAR] == 10

    in_hall(script)


@pytest.mark.parametrize(
    ("tables", "topic"),
    [
        ({"history": {}}, POSE),
        ({"rule": [{"name": "r", "when": "sensor/+/pose/x_m", "above": 500}]}, POSE),
        ({"rule": [{"name": "r", "when": "floor/hall/zones.press.count", "above": 0}]}, FAR),
        ({"rule": [{"name": "r", "when": "floor/hall/zones.press.watched", "equals": False}]}, FAR),
    ],
)
@pytest.mark.slow
@pytest.mark.long_cases
def test_parts_get_every_message_that_they_read(in_hall, tables, topic):
    async def script(hall):
        assert (await hall.scan())[topic] >= 9  # a link may hold the last reading back

    in_hall(script, **tables)


@pytest.mark.long
def test_interests_and_mutes_outlast_a_dead_spot_and_end_with_their_observer(in_hall, monkeypatch):
    async def script(hall):
        hall.fleet.cut("robot")
        await hall.scan(100)
        assert hall.robot.node.interests.origins() == ["near"]
        await hall.fleet.heal()
        assert (await hall.scan(18))[FAR] <= 2
        await asyncio.sleep(15)
        assert not hall.robot.node.interests.origins()

    # Shorter than the dead spot, but longer than a sample's interval and a link's time-out together.
    monkeypatch.setattr("flockmq_agent.fleet.interest.surroundings.SILENT_NS", 5 * 10**9)
    in_hall(script)
