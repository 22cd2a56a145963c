"""`flockmq doctor` recommends the guards that a device lacks, and only those."""

import tomllib

import pytest
from msgspec.structs import replace

from flockmq.cli.apps.hall.fleet import FILES
from flockmq.cli.commands.doctor.device_toml import check_device_toml
from flockmq.cli.commands.doctor.safety_settings import check_safety_settings
from flockmq.testing import LocalFleet
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from sim.loop.robot_file import FILE
from tests.support.program import device_toml

BODY = 'body = { kind = "robot" }'
WATCHED = "watched = { range_m = 4 }"
NEAREST = "{ nearest = 4, view_deg = 180 }"
SOLID = "solid = [[[0, 0], [1, 0], [1, 1]]]"
CANS = '{ nearest = 4, kinds = ["can"] }'
SAFE = 'safe = "low"'
GUARDED = f"""
[floor]
pose = "pose"
observers.lidar.range_m = 8
{BODY}
{SOLID}

[model]
name = "speed"
unsigned = true
inputs.near = {NEAREST}

[[command]]
topic = "speed"
min = 0.1
max = 1.5
fallback = 0.2
{SAFE}
{WATCHED}
"""


@pytest.mark.parametrize(
    ("changes", "warnings"),
    [
        ({}, []),
        ({SAFE: ""}, ["a failure would set 0.2"]),
        ({WATCHED: ""}, ["ground that nobody sees"]),
        ({WATCHED: "", NEAREST: "{ grid = [4, 4], cell_m = 0.1 }"}, ["ground that nobody sees"]),
        ({WATCHED: "", f"inputs.near = {NEAREST}": 'features = "mine:make"'}, ["nobody sees"]),
        ({WATCHED: "watched = false"}, []),
        ({WATCHED: "", NEAREST: '"floor/map/zones.press.person"'}, []),
        ({NEAREST: "[{ nearest = 4, range_m = 6 }]"}, ["could fill the rows of inputs.near"]),
        (
            {NEAREST: "{ nearest = 4 }", GUARDED[GUARDED.index("[[command]]") :]: ""},
            ["inputs.near has no sector"],
        ),
        ({NEAREST: '{ nearest = 4, kinds = ["can"], skip_taken = true }'}, []),
        ({NEAREST: '{ nearest = 4, kinds = ["can"], of = ["x", "y", "mine"] }'}, []),
        ({NEAREST: '{ nearest = 4, of = ["x", "y", "taken"] }'}, ["could fill the rows"]),
        (
            {NEAREST: '{ nearest = 4, kinds = ["person"], skip_taken = true }'},
            ["could fill the rows"],
        ),
        ({NEAREST: CANS, BODY: f'{BODY}\nremember = ["Can"]'}, ["could fill the rows"]),
        (
            {
                NEAREST: CANS,
                BODY: f'{BODY}\nremember = ["Can"]',
                GUARDED[GUARDED.index("[[command]]") :]: "",
            },
            [],
        ),
        ({"180": "360"}, []),
        ({BODY: ""}, ["no body"]),
        ({BODY: "", "180": '180, kinds = ["Person"]'}, []),
        ({BODY: "", NEAREST: '"floor/map/nearest.cart.distance_m"'}, ["no body"]),
        ({SOLID: ""}, ["range_m of lidar"]),
        ({SOLID: f"{SOLID}\nwalls = [[5, 0], [9, 0], [9, 9]]"}, ["5.0 m outside of the walls"]),
        ({SOLID: "walls = [[0, 0], [9, 0], [9, 9]]"}, []),
        ({SAFE: "", "0.2": "2"}, ["a failure would set 2", "above max"]),
        ({SAFE: "", "0.2": "0"}, ["below min"]),
        ({"0.2": "0"}, []),
        ({'"pose"': "[5, 5, 0]", BODY: "", WATCHED: "", NEAREST: "{ nearest = 4 }"}, []),
        ({NEAREST: '"sensor/a/gap/m"', BODY: "", WATCHED: ""}, []),
        ({NEAREST: "{ nearest = 0 }"}, []),
    ],
)
def test_missing_guard_is_a_warning(tmp_path, changes, warnings):
    text = GUARDED
    for old, new in changes.items():
        text = text.replace(old, new)
    for finding, warning in zip(
        check_safety_settings(load(device_toml(tmp_path, text))), warnings, strict=True
    ):
        assert warning in finding.what


def test_doctor_shows_the_line_without_which_the_device_does_not_start(tmp_path):
    findings = list(check_device_toml(device_toml(tmp_path, GUARDED.replace(SAFE, ""))))
    assert ['safe = "zero"' in each.advice for each in findings if each.state == "missing"] == [
        True
    ]


async def test_robot_does_not_start_while_people_behind_it_could_hide_the_one_ahead():
    config = tomllib.loads(GUARDED.replace(NEAREST, "{ nearest = 4 }")) | {"device": "r1"}
    async with LocalFleet() as fleet:
        with pytest.raises(ConfigError, match="add view_deg = 180 beside nearest"):
            await fleet.add_device(config)


@pytest.mark.slow
def test_demo_gets_no_warning_once_it_has_its_hall(tmp_path):
    robot = replace(load(FILES / "robot-1.toml"), state=str(tmp_path))
    (finding,) = check_safety_settings(robot)
    assert "flockmq hall set" in finding.advice
    (tmp_path / "settings.json").write_text('{"past": {"flockmq-hall-hall": []}}')
    assert list(check_safety_settings(robot)) == []


@pytest.mark.parametrize(
    ("old", "new", "what", "advice"),
    [
        (', "robot"], reach', "], reach", "poses alone", 'add "robot" to kinds'),
        (', "robot"], view_deg', "], view_deg", "does not brake", 'add "robot"'),
        (', "robot"]\n', "]\n", 'no sensor of this device detects "robot"', "poses alone"),
        ("range_m = 8", "range_m = 3", "do not cover the ground", "range_m = 2.9 in watched"),
        (
            "range_m = 8",
            "range_m = 8\nview_deg = 87",
            "0.3 m ahead and 0.5 m to the left",
            "view_deg = 80",
        ),
        (
            "range_m = 8",
            "range_m = 8\nview_deg = 180\nmount = [0.8, 0, 0]",
            "do not cover",
            "radius_m",
        ),
    ],
)
@pytest.mark.slow
def test_what_the_own_sensors_leave_out_is_named_with_its_key(tmp_path, old, new, what, advice):
    text = FILE.read_text().replace(old, new).replace("[floor]", f"[floor]\n{SOLID}")
    (file := tmp_path / "device.toml").write_text(text)
    (finding,) = check_safety_settings(load(file))
    assert what in finding.what
    assert advice in finding.advice


@pytest.mark.parametrize(("path", "warnings"), [("nearest.rock", 0), ("nearest", 1)])
def test_rover_needs_a_body_only_if_it_reads_all_kinds(tmp_path, path, warnings):
    text = (
        f'[floor]\npose = "pose"\n[model]\nname = "drive"\ninputs.x = "floor/map/{path}.distance_m"'
    )
    findings = check_safety_settings(load(device_toml(tmp_path, text)))
    assert ["no body" in finding.what for finding in findings] == [True] * warnings
