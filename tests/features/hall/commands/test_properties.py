"""Given what a device has heard, nothing that goes wrong or is added makes a command with `safe` less safe.

Each example runs one scene twice, with and without a change after its first second, and compares every step.
"""

import math
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq.testing import run
from flockmq_agent.contract.payloads.floor import Unplaced
from tests.agent.world.floor_messages import layout, thing
from tests.agent.world.world_inputs import measurement
from tests.features.floor_tracker.simulation import box
from tests.features.hall.commands.drives import CRAWL, FULL, NEAR, Drive, area

CURVE = [[1, 0], [4, FULL]]
ZONE = "floor/hall/zones.press.person"
GRID = {"grid": [8, 8], "cell_m": 1, "kinds": ["person"]}


def by_distance(distance, present, *_):
    return distance - 1 if present else FULL


FORMS = {
    "curve of a sector": {"input": {"nearest": ["person"], "view_deg": 180}, "curve": CURVE},
    "curve of a distance": {"input": "floor/hall/nearest.person.distance_m", "curve": CURVE},
    "curve of presence": {
        "input": "floor/hall/nearest.person.present",
        "curve": [[0, FULL], [1, 0]],
    },
    "curve of a count": {"input": ZONE, "curve": [[0, FULL], [2, 0]]},
    "curve of a least count": {"input": f"{ZONE}.at_least", "curve": [[0, FULL], [2, 0]]},
    "nearest": {"inputs": [NEAR], "model": by_distance},
    "nearest in a sector": {
        "inputs": [NEAR | {"range_m": 6, "view_deg": 120}],
        "model": by_distance,
    },
    "nearest and a count": {"inputs": [NEAR, ZONE], "model": lambda *x: by_distance(*x) - x[2]},
    "nearest and a flag": {
        "inputs": [NEAR, f"{ZONE}.watched"],
        "model": lambda *x: by_distance(*x) - 1 + x[2],
    },
    "grid": {"inputs": [GRID], "model": lambda *x: FULL - x[:64].count(1) - x[:64].count(-1) / 64},
}
GUARDS = [
    {},
    {"requires": ["west"]},
    {"watched": {"range_m": 3}},
    {"watched": {"range_m": 4, "view_deg": 120, "reach": CURVE}, "rise_per_s": 2},
]
VIEWS = {
    "west": area(-9, -9, 2, 9),
    "east": area(1, -9, 9, 9),
    "robot/lidar": area(-5, -5, 5, 5, is_nominal=True),
}
PLACES = st.tuples(st.integers(-15, 50), st.integers(-20, 30)).map(
    lambda at: (at[0] / 10, at[1] / 10)
)


class Scene(NamedTuple):
    form: str
    guard: dict
    safe: str
    has_shelf: bool
    people: list
    """Each has a place, and the observers that detect them."""
    observer: str
    """The observer to which the change happens."""
    place: tuple


SCENES = st.builds(
    Scene,
    st.sampled_from(list(FORMS)),
    st.sampled_from(GUARDS),
    st.sampled_from(["low", "zero", "high"]),
    st.booleans(),
    st.lists(st.tuples(PLACES, st.sets(st.sampled_from(list(VIEWS)), min_size=1)), max_size=3),
    st.sampled_from(list(VIEWS)),
    PLACES,
)


def with_fields(drive, name, **fields):
    tracks, before = drive.scans[name]
    drive.sees(name, *tracks, **before | fields)


def with_track(drive, name, track):
    tracks, fields = drive.scans[name]
    drive.sees(name, *tracks, track, **fields)


CHANGES = {
    "silence": lambda drive, scene: drive.scans.pop(scene.observer),
    "silence of all": lambda drive, _: drive.scans.clear(),
    "lag": lambda drive, scene: with_fields(drive, scene.observer, delay_ms=700),
    "scan fault": lambda drive, scene: with_fields(drive, scene.observer, covers=None, is_partial=True),
    "blindness": lambda drive, scene: drive.sees(scene.observer, covers=None, is_partial=True),
    "no place": lambda drive, scene: drive.sees(scene.observer, covers=None, is_partial=True, unplaced=Unplaced()),
    "hidden ground": lambda drive, _: drive.sees("east", covers=area(8, 8, 9, 9)),
    "no pose": lambda drive, _: setattr(drive, "pose", None),
    "wrong pose": lambda drive, _: setattr(drive, "pose", (-7, -6, math.pi)),
    "further person": lambda drive, scene: with_track(drive, scene.observer, thing(9, *scene.place)),
    "other kind": lambda drive, scene: with_track(drive, scene.observer, thing(9, *scene.place, kind="pallet")),
    "distant observer": lambda drive, _: drive.sees("far", thing(9, 95, 0), covers=area(90, -9, 99, 9)),
    "other detector": lambda drive, _: drive.sees("stock", covers=area(-9, -9, 9, 9, kinds=("pallet",))),
    "reading": lambda drive, _: drive.hear(measurement("gate", "door", person=0)),
}  # fmt: skip


def command_of(scene, further_input=None):
    """Return a robot whose command is the form's speed, or its negative if high values are safe."""
    sign, form = -1 if scene.safe == "high" else 1, dict(FORMS[scene.form])
    model, guard = form.pop("model", None), scene.guard
    if model is None:
        form["curve"] = [[x, sign * y] for x, y in form["curve"]]
    elif further_input:
        form["inputs"] = [*form["inputs"], further_input]
    if "rise_per_s" in guard:
        guard = guard | {"watched": guard["watched"] | {"reach": [[x, sign * y] for x, y in CURVE]}}
    floor = {"solid": [box(0.5, 0.8, 2.5, 1)] * scene.has_shelf}
    low, high = sorted((0, sign * FULL))
    drive = Drive(
        floor=floor, safe=scene.safe, fallback=sign * CRAWL, min=low, max=high, **form, **guard
    )
    drive.model, drive.suspects_jumps = lambda *x: sign * model(*x), True
    return drive


async def speeds(scene, change=None, further_input=None):
    drive = command_of(scene, further_input)
    drive.hear(layout())
    for name, covers in VIEWS.items():
        seen = [thing(n, *place) for n, (place, by) in enumerate(scene.people) if name in by]
        drive.sees(name, *seen, covers=covers)
    await drive.speed(0.8)
    if change:
        CHANGES[change](drive, scene)
    found = []
    for step in range(30):
        if change == "wrong pose" and step == 12:
            drive.pose = 0, 0, 0
        found.append(abs(await drive.speed()))
    return found


def assert_no_faster(scene, *changes):
    usual, changed = run(speeds(scene)), run(speeds(scene, *changes))
    assert all(after <= before for before, after in zip(usual, changed, strict=True)), (
        usual,
        changed,
    )


@pytest.mark.long
@given(SCENES, st.sampled_from(list(CHANGES)))
def test_no_change_makes_a_command_less_safe(scene, change):
    assert_no_faster(scene, change)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("guard", [GUARDS[0], GUARDS[-1]], ids=["bare", "reach"])
def test_no_change_frees_a_robot_from_somebody_whom_one_camera_sees(form, guard):
    people = [((1.1, 0), {"east"}), ((4, 2), {"east"})]
    scene = Scene(
        form, guard, "low", has_shelf=False, people=people, observer="east", place=(3, -1)
    )
    usual = run(speeds(scene))
    assert max(usual) < FULL
    for change in CHANGES:
        assert all(map(float.__le__, run(speeds(scene, change)), usual)), change


@pytest.mark.long
@given(
    SCENES.filter(lambda scene: "model" in FORMS[scene.form]),
    st.sampled_from([None, "silence", "silence of all", "blindness"]),
    st.sampled_from(
        [
            "floor/hall/zones.press.pallet.watched",
            "floor/hall/zones.yard.count",
            NEAR | {"kinds": ["car"]},
        ]
    ),
)
def test_unrelated_input_makes_no_command_less_safe(scene, change, further_input):
    alone, beside = run(speeds(scene, change)), run(speeds(scene, change, further_input))
    assert all(map(float.__le__, beside, alone)), (alone, beside)
