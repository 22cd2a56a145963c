"""The hall as a setting: its file, its checks, and its way to the devices."""

import asyncio
import json
import tomllib

import msgspec
import pytest

import flockmq
from flockmq.cli.commands.hall.hall import _toml_lines, read_hall
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.payloads.hall import hall_setting
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.setting import Setting, check_name
from flockmq_broker.api.security import write_envelope
from tests.agent.fleet.settings.halls import HALL, SHELF, WALLS, box, set_to
from tests.support.program import poll_until


def read(tmp_path, text):
    (tmp_path / "hall.toml").write_text(text)
    return read_hall(tmp_path / "hall.toml")


def problems(device, kind):
    return [each for each in device.report()["problems"] if each["kind"] == kind]


async def add_observer(fleet, name, **floor):
    """Add a device at (1, 5) whose observer says that it covers the whole hall."""
    config = {"pose": [1, 5, 0], "observers": {"eye": {"covers": WALLS}}} | floor
    device = await fleet.add_device({"device": name, "floor": config})
    fleet.run(name, scan)
    return device


async def scan(device):
    while True:
        await device.publish("local/flockmq/scan/eye", "[]")
        await asyncio.sleep(0.5)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("walls = [[0, 0], [30, 19], [30, 0], [0, 19]]", "walls at .* crosses itself"),
        (f"solid = [{SHELF}, [[0, 0], [1, 1], [1, 0], [0, 1]]]", "entry 2 of solid .* crosses"),
        (f"walls = {WALLS}\nsolid = [{box(4, 1, 90, 2)}]", r"\(90, 1\), 60.0 m outside"),
        (f"walls = {WALLS}\nzones.press = {box(400, 100, 500, 200)}", "zone press .* outside"),
        (f"walls = {box(0, 0, 3000, 1900)}", "3,000 by 1,900 m; give all lengths in metres"),
        (f"walls = {box(0, 0, 480, 300)}\nsolid = [{box(0, 0, 200, 60)}]", "60 m wide.*metres"),
        (f"walls = {box(0, 0, 0.03, 0.019)}", "metres"),
        (f'unit = "ft"\nwalls = {WALLS}', "no unit.*metres"),
        (f"solid = [{{ outline = {SHELF}, height_m = 250 }}]", "250 m high"),
        (f"solid = [{{ outline = {SHELF}, height_m = nan }}]", "nan m high"),
        (f"solid = [{{ outline = {SHELF}, height = 2 }}]", 'entry 1 .*did you mean "height_m"'),
        (f'solid = [{{ outline = {SHELF}, height_m = "2 m" }}]', "entry 1 .*must be a number"),
        (f"solid = {SHELF}", "entry 1 of solid must be a list of corners"),
        (f"solids = [{SHELF}]", 'did you mean "solid"'),
        (f"[zones]\npress = {SHELF}\nsolid = [{SHELF}]", "zone solid must be a list of corners"),
        (f"[floor]\nwalls = {WALLS}", 'unknown key "floor"'),
        (f"zones.Press = {SHELF}", "rename it"),
        ("walls = [[0, 0], [inf, 0], [1, 1]]", "corner .inf"),
        ("walls = []", "too few points"),
        ("", "no walls, solid or zones"),
    ],
)
def test_wrong_file_is_refused_with_the_cause(tmp_path, text, cause):
    with pytest.raises(SettingError, match=cause):
        read(tmp_path, text)


def test_shown_hall_is_a_file_with_the_same_hall(tmp_path):
    text = f"""frame = "Halle Süd"\nsize_max_m = 900\nwalls = {box(5e5, 5e6, 5e5 + 800, 5e6 + 9)}
        solid = [{{ outline = {box(5e5, 5e6, 5e5 + 1 / 3, 5e6 + 1)}, height_m = 1.25 }}]
        zones.press = {box(5e5, 5e6, 5e5 + 2, 5e6 + 2)}"""
    shown = "\n".join(_toml_lines(plan := read(tmp_path, text)))
    assert read(tmp_path, shown) == plan
    assert tomllib.loads(shown)["solid"][0]["outline"][1] == [500000.333, 5000000]


def test_each_frame_has_a_setting_of_its_own():
    names = {hall_setting(each) for each in ("map", "Map", "/map", "ü", "a" * 32, "a" * 31)}
    assert len(names) == 6
    for name in names:
        check_name(name)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_one_change_moves_a_shelf_for_all_even_for_a_device_that_was_off():
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk"})
        await add_observer(fleet, "eye", solid=[box(20, 1, 21, 9)])

        async def until_watched(*expected):
            def seen():
                return tuple(desk.world.floor("map").is_watched(x, 5) for x in (3, 8, 15, 25))

            await until(lambda: seen() == expected, "the coverage")

        await until_watched(True, True, True, False)
        await set_to(desk, {"solid": [SHELF], "zones": {"press": box(2, 4, 3, 6)}})
        await until_watched(True, False, False, False)
        assert desk.world.floor("map").zones["press"].count() == 0
        await fleet.kill("eye")
        await set_to(desk, {"solid": [box(10, 1, 11, 9)]})
        await fleet.restart("eye")
        await until_watched(True, True, False, False)
        assert not desk.world.floor("map").zones
        await set_to(desk, None)
        await until_watched(True, True, True, False)


@pytest.mark.long
@pytest.mark.virtual_time
async def test_devices_that_disagree_are_named_until_the_site_has_a_hall():
    async with LocalFleet() as fleet:
        a = await add_observer(fleet, "a", solid=[SHELF])
        await add_observer(fleet, "b", solid=[SHELF[::-1]])
        await add_observer(fleet, "c", solid=[box(4, 1, 5, 8)])
        await add_observer(fleet, "d")
        await until(lambda: problems(a, "hall"), "the problem", timeout=30)
        (problem,) = problems(a, "hall")
        assert problem["why"].startswith("one layout is on a, b; another on c; none on d")
        await set_to(a, {"solid": [SHELF]})
        await until(lambda: not problems(a, "hall"), "its end", timeout=30)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_hall_with_a_mistyped_frame_is_named():
    async with LocalFleet() as fleet:
        a = await add_observer(fleet, "a")
        await set_to(a, {"frame": "Map", "walls": WALLS}, name=hall_setting("Map"))
        await until(lambda: problems(a, "hall"), "the problem", timeout=30)
        assert problems(a, "hall")[0]["why"] == "they use map"


@pytest.mark.virtual_time
async def test_old_hall_stays_when_a_wrong_one_arrives_also_after_a_restart():
    crossed = {"walls": [[0, 0], [30, 19], [30, 0], [0, 19]]}
    async with LocalFleet() as fleet:
        a = await fleet.add_device({"device": "a"})
        await set_to(a, {"walls": WALLS})
        for value, options, cause in (
            (crossed, {}, "crosses itself"),
            ({"walls": WALLS}, {"device": "a"}, "applies to all devices"),
            ({"walls": WALLS}, {"name": "flockmq-hall-yard"}, "must be named flockmq-hall-map"),
        ):
            with pytest.raises(SettingError, match=cause):
                await set_to(a, value, **options)
        # The commands of earlier releases check nothing.
        for name in (HALL, "flockmq-command"):
            setting = Setting("home", name, 2, 0, msgspec.Raw(json.dumps(crossed)))
            payload = write_envelope(msgspec.json.encode(setting))
            await a.node.publish(f"flock/v1/home/setting/{name}", payload)
        for restarts in (True, False):
            await until(lambda: problems(fleet.device("a"), "hall"), "the refusal")
            a = fleet.device("a")
            assert "crosses itself" in problems(a, "hall")[0]["why"]
            assert "flockmq-command has no effect" in problems(a, "signed")[0]["what"]
            assert a.world.floor("map").hall.walls == tuple(map(tuple, WALLS))
            if restarts:
                await fleet.restart("a")


def await_zone(port):
    with flockmq.connect(f"127.0.0.1:{port}") as program:
        poll_until(lambda: program.snapshot().floor("map").zones, bool)


@pytest.mark.long
async def test_hall_of_2000_shelves_reaches_devices_and_programs(call, tmp_path):
    places = [(x + 0.25, y + 0.75) for x in range(0, 400, 4) for y in range(0, 100, 5)]
    solids = [f"{{ outline = {box(x, y, x + 2.7, y + 1.1)}, height_m = 2.5 }}" for x, y in places]
    text = f"walls = {box(0, 0, 400, 100)}\nsolid = [{', '.join(solids)}]\nzones.press = {SHELF}"
    (file := tmp_path / "hall.toml").write_text(text)
    async with LocalFleet() as fleet:
        port = str((await fleet.add_device({"device": "a"})).port)
        b = await fleet.add_device({"device": "b"})

        def run(*words):
            return asyncio.to_thread(call, *words, "-p", port)

        for _ in range(7):  # until the history is larger than a message
            assert (
                "400 by 100 m, 2000 solids and 1 zone" in (await run("hall", "set", str(file))).out
            )
        await until(lambda: len(b.world.floor("map").hall.shelves) == 2_000, "the shelves")
        assert read(tmp_path, (await run("hall", "show")).out) == read(tmp_path, text)
        history = json.loads((await run("setting", "history", "--json")).out)[HALL]
        assert [len(each["value"]["solid"]) for each in history] == [2_000] * 7
        await asyncio.to_thread(await_zone, port)


@pytest.mark.virtual_time
async def test_zone_that_touches_shelves_is_watched_unless_they_hide_it():
    zones = {"aisle": box(0, 4, 12, 6), "front": box(10, 4.5, 13, 5.5), "behind": box(4, 8, 8, 9)}
    solid = [box(2, 2, 12, 4), box(2, 6, 12, 8), box(12.5, 4, 14, 6)]
    async with LocalFleet() as fleet:
        gate = await add_observer(fleet, "gate")
        await set_to(gate, {"walls": WALLS, "solid": solid, "zones": zones})
        await asyncio.sleep(3)
        floor = gate.world.floor("map")
        assert [name for name in zones if floor.zone(name).is_watched()] == ["aisle", "front"]


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("ends_with_a_flaw", [False, True])
async def test_device_that_catches_up_uses_only_its_newest_calibration_and_with_the_newest_hall(
    monkeypatch, ends_with_a_flaw
):
    camera, used = "flockmq-camera-aisle", []
    async with LocalFleet() as fleet:
        desk, eye = [await fleet.add_device({"device": name}) for name in ("desk", "eye")]
        await until(lambda: desk.node.retained_value("flock/v1/home/status/eye"), "its status")
        part, backlog = eye._parts.require(SettingsPart), []
        part.follow(camera, lambda value: used.append((value, eye.world.settings.get(HALL))))
        with monkeypatch.context() as away:
            away.setattr(part, "_take", lambda *message: backlog.append(message))
            for x in (4, 10):
                calibration, hall = {"delay_ms": x}, {"solid": [box(x, 1, x + 1, 9)]}
                await set_to(desk, calibration, camera, device="eye")
                await set_to(desk, hall)
            await until(lambda: len(backlog) == 4, "the settings")
        if ends_with_a_flaw:
            backlog.append((f"flock/v1/home/setting/{HALL}", b"no setting"))
        for message in backlog:
            part._take(*message)
        await until(lambda: used and eye.world.settings.get(HALL) == hall, "the newest hall")
    assert used == [(calibration, hall)]
