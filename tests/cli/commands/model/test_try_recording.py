"""`flockmq model try`: a recording runs through world, inputs and model without a fleet."""

import asyncio
import json

import msgspec
import numpy as np
import pytest

from flockmq.cli.commands.model import comparison
from flockmq.cli.commands.model.comparison import Comparison
from flockmq.cli.commands.model.recorded_device import ModelRun, ReplayedResult
from flockmq.device import Device
from flockmq.models.packing.builder import load
from flockmq_agent.contract.typed_names import id_for
from tests.agent.models.follow import DENSE, OTHER
from tests.agent.world.floor_messages import layout, pose, scan, thing
from tests.agent.world.world_inputs import SITE, WALL_MS
from tests.cli.commands.model.desk import Desk, at
from tests.support.paths import ROOT
from tests.support.program import assert_one_line, run_cli
from tests.support.waiting import until

READING = f"flock/v1/{SITE}/sensor/robot/near"
ROW = 'inputs.x = "sensor/robot/near/row"'
NEAREST = 'inputs.x = { nearest = 2, of = ["x", "y"] }'
ZONE = "floor/hall/zones.press"


@pytest.fixture
def desk(tmp_path):
    return Desk(tmp_path)


def reading(at_ms, row):
    return at_ms, READING, json.dumps({"row": row})


def output_of(model, row):
    return load(model, "a model").invoke(np.array([row], np.float32))


def test_model_runs_on_each_of_its_readings_and_on_no_other(desk):
    desk.configure(ROW)
    other = 50, f"{READING}-by", '{"row": [9, 9, 9, 9]}'
    desk.record(reading(0, [1, 0, 0, 1]), other, reading(5_000, [0, 1, 0, 0]), reading(6_000, "no"))
    first, second, third = desk.runs()
    assert (first["at_s"], second["at_s"]) == (0, 5)
    assert np.allclose(second["outputs"][0]["y"], output_of(DENSE, [0, 1, 0, 0]))
    assert "is text" in third["problems"][0]


def test_inputs_are_exported_without_a_model(desk):
    desk.configure(f'{NEAREST}\ninputs.door = "sensor/robot/near/row"')
    desk.record(reading(0, 7), at(50, pose(0, 0)), at(50, scan(thing(1, 5, 1))))
    assert "--out" in run_cli("model", "try", "recording", cwd=desk.folder).err
    result = run_cli("model", "try", "recording", "--out", "rows", cwd=desk.folder)
    assert "left out 1 run" in result.out, result.err
    row = json.loads((desk.folder / "rows").read_text())
    assert (row["at_ms"], row["inputs"]) == (WALL_MS + 50, {"x": [5, 1, 0, 0], "door": [7]})


def test_windows_and_ages_follow_the_clock_of_the_recording(desk):
    window = '{ last = 3, of = "sensor/robot/near/row" }'
    desk.configure(f'state_age_max_ms = 9000\ninputs.x = [{window}, "sensor/door/contact/open"]')
    door = 0, f"flock/v1/{SITE}/sensor/door/contact", '{"open": true}'
    desk.record(door, *(reading(1_000 * n, n) for n in (1, 2, 3, 10)))
    *_, filling, full, late = desk.runs()
    assert "2 of 3 readings" in filling["problems"][0]
    assert full["inputs"] == {"x": [[1, 2, 3, 1]]}
    assert "sensor/door/contact/open is older than" in late["problems"][0]


def test_floor_inputs_are_predicted_between_messages_until_reports_expire(desk):
    desk.configure(NEAREST)
    own = 0, f"flock/v1/{SITE}/sensor/robot/pose", '{"x_m": 1, "y_m": 0, "heading_rad": 0}'
    walker = scan(thing(1, 5, 0, vx=-1), ttl_ms=250)
    desk.record(at(0, pose(0, 0)), own, at(0, walker), (350, "other/topic", ""))
    *seen, blind = desk.runs()
    assert [each["at_s"] for each in seen[:3]] == [0, 0.12, 0.22]
    assert [each["inputs"]["x"][0][0] for each in seen[:3]] == [4, 3.88, 3.78]
    assert blind["problems"][0]


@pytest.mark.parametrize("period_ms", [50, 100])
def test_robot_among_moving_objects_runs_once_for_each_pose(desk, period_ms):
    desk.configure(NEAREST)
    messages, times_ms = [at(0, pose(0, 0))], range(0, 1_000, period_ms)
    for at_ms in times_ms:
        own = json.dumps({"x_m": at_ms / 1e3, "y_m": 0, "heading_rad": 0})
        zigzag = scan(thing(1, 5, at_ms // period_ms % 2))
        messages += [(at_ms, f"flock/v1/{SITE}/sensor/robot/pose", own), at(at_ms + 30, zigzag)]
    desk.record(*messages)
    runs_ms = [round(each["at_s"] * 1e3) for each in desk.runs()]
    assert [each for each in runs_ms if each >= period_ms] == list(times_ms[1:])


def test_export_has_the_ids_of_the_rows(desk):
    desk.configure(NEAREST)
    own = 0, f"flock/v1/{SITE}/sensor/robot/pose", '{"x_m": 1, "y_m": 0, "heading_rad": 0}'
    desk.record(at(0, pose(0, 0)), own, at(0, scan(ball := thing(1, 5, 0))))
    assert desk.runs()[0]["rows"] == {"x": [ball.object, None]}
    assert run_cli("model", "try", "recording", "--out", "runs.npz", cwd=desk.folder).code == 0
    with np.load(desk.folder / "runs.npz") as arrays:
        assert arrays["rows/x"].tolist() == [[ball.object, ""]]


def test_version_of_a_swarm_is_found_through_a_device_toml(desk):
    swarm = ROOT / "deploy" / "swarm"
    (desk.folder / "device.toml").write_text(f'device = "r1"\nswarm = "{swarm}"')
    desk.record(
        (0, "flock/v1/swarm/sensor/r1/pose", '{"x_m": 1, "y_m": 0, "heading_rad": 0}'),
    )
    result = run_cli("model", "try", "drive-2", "recording", cwd=desk.folder)
    assert "gives no result: inputs." in result.err, "the version was not packed and run"


@pytest.mark.slow
def test_wrong_time_in_a_recording_costs_only_a_minute_of_runs(desk):
    desk.configure(NEAREST)
    later = [(10**10 + n, "other/topic", "") for n in (0, 1, -5)]
    desk.record(at(0, pose(0, 0)), at(0, scan()), *later)
    assert len(desk.runs()) < 610


@pytest.mark.slow
def test_two_versions_are_compared_as_text_and_as_json(desk):
    desk.configure(ROW)
    desk.record(reading(0, [1, 0, 0, 1]), reading(5_000, [0, 1, 0, 0]))
    text = desk.run("--against", "occupancy-2").out
    assert "in 2 of 2 runs, in 2 periods" in text
    assert "  inputs.x = [0.0, 1.0, 0.0, 0.0]\n  version 1: y = [" in text
    report = json.loads(desk.run("--against", "occupancy-2", "--json").out)
    difference = report["comparison"]["differences"][1]
    expected = [output_of(model, [0, 1, 0, 0]) for model in (DENSE, OTHER)]
    assert np.allclose([each["y"] for each in difference["outputs"]], expected)
    assert difference["by"] == pytest.approx(np.abs(expected[0] - expected[1]).max(), rel=1e-5)
    assert "never differ" in desk.run("--against", "occupancy-1").out
    assert "never differ" in desk.run("--against", "occupancy-2", "--tolerance", "1000").out


def compared(*differences):
    """Compare two versions whose outputs differ by these (second, amount)."""
    result = Comparison(tolerance=0.1)
    for at_s, by in differences:
        result.add(
            ModelRun(at_s, [ReplayedResult({}, {"y": np.array([each])}) for each in (0.0, by)])
        )
    return result


def test_neighbouring_differences_form_one_period_with_the_largest():
    result = compared((0, 0.1), (1, 0.2), (1.5, 0), (2, 0.5), (2.5, 0.3), (4, 0.2))
    periods = [(each.from_s, each.to_s, each.at_s, each.by) for each in result.differences]
    assert periods == [(1, 2.5, 2, 0.5), (4, 4, 4, 0.2)]
    assert result.different_runs == 4


def test_only_the_largest_differences_are_kept(monkeypatch):
    monkeypatch.setattr(comparison, "DIFFERENCES_MAX", 2)
    result = compared((0, 5), (10, 1), (20, 4), (30, 2), (30.5, 2))
    assert [each.by for each in result.largest(2)] == [5, 4]
    assert (result.periods, len(result.differences)) == (4, 3)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("inputs", "site", "topic", "reason"),
    [
        ("", SITE, READING, "need a running device"),
        (ROW.replace(".x", ".near"), SITE, READING, r"does not fit occupancy-1: .*x \(1, 4\)"),
        (NEAREST.replace("2", "3"), SITE, READING, r"has the shape \(3, 2\)"),
        (ROW, "home", READING, "it was recorded at the site town, but robot belongs to home"),
        (ROW, SITE, f"lab/{READING}", "no messages from devices"),
        (ROW, SITE, f"{READING}-by", "no value at sensor/robot/near/row"),
        (NEAREST, SITE, READING, "no current pose"),
    ],
)
def test_what_does_not_belong_together_is_named(desk, inputs, site, topic, reason):
    desk.configure(inputs, site)
    desk.record((0, topic, '{"row": [1, 0, 0, 1]}'), (500, "other/topic", ""))
    assert_one_line(desk.run(), reason)


@pytest.mark.slow
async def test_recording_of_a_device_has_its_zones_reports_and_pose(desk):
    desk.configure(
        f'inputs.x = [{{ nearest = 1, of = ["x", "y"] }}, "{ZONE}.person", "{ZONE}.watched"]'
    )
    zones = msgspec.json.decode(layout().payload)["zones"]
    floor = {"frame": "hall", "pose": "pose", "zones": zones}
    settings = {
        "device": "robot",
        "site": SITE,
        "state": str(desk.folder / "state"),
        "floor": floor,
    }
    recording = desk.folder / "recording"
    async with Device(settings | {"broker": {"port": 0}}) as device:
        words = "messages", "record", recording, "--port", device.port, "--seconds", 1
        recorder = asyncio.create_task(asyncio.to_thread(run_cli, *words))
        await until(recording.exists, "the recording")
        await device.publish(
            f"flock/v1/{SITE}/sensor/robot/pose", {"x_m": 1, "y_m": 2, "heading_rad": 0}
        )
        await device.publish(f"flock/v1/{SITE}/tracks/robot/door", scan(thing(1, 4, 2)).payload)
        assert (await recorder).code == 0
    assert {"x": [[3, 0, 1, 1]]} in [each["inputs"] for each in desk.runs()]


def test_sets_registers_and_settings_of_a_recording_reach_the_inputs(desk):
    desk.configure(
        'inputs.x = ["count/rocks", "set/tasks/size", "retained/goal#x", "setting/speed"]'
    )

    def setting(at_ms, topic, value, **more):
        manifest = {"site": SITE, "name": "speed", "counter": 1, "made_ms": WALL_MS, "value": value}
        return at_ms, f"flock/v1/{SITE}/{topic}", json.dumps({"manifest": manifest | more})

    tasks = '{"elements": {"dig": [["a:1", 1]]}, "context": {"a:1": 1}}'
    desk.record(
        (0, "goal", '{"x": 4}'),
        setting(0, "setting/speed", 2),
        (10, f"flock/v1/{SITE}/task/a/tasks", tasks),
        setting(20, "device-setting/other/speed", 9, device="other"),
        setting(30, "device-setting/robot/speed", 3, device="robot"),
    )
    rows = [each["inputs"]["x"][0] for each in desk.runs()]
    assert rows == [[0, 0, 4, 2], [0, 1, 4, 2], [0, 1, 4, 3]]


def test_functions_take_the_records_of_a_recording(desk):
    desk.configure('inputs.x = ["count(table/t/+)", "max(table/t/+/m, -1)"]')
    first, second = (f"flock/v1/{SITE}/table/t/{key}" for key in ("1,2", "Tür"))
    desk.record((0, first, '{"m": 4}'), (10, second, '{"m": 7}'), (20, second, ""))
    run_cli("model", "try", "recording", "--out", "rows", cwd=desk.folder)
    rows = [json.loads(each) for each in (desk.folder / "rows").read_text().splitlines()]
    assert [each["inputs"]["x"] for each in rows] == [[1, 4], [2, 7], [1, 4]]


def test_pose_may_have_a_typed_name(desk):
    desk.configure(NEAREST)
    file = desk.folder / "device.toml"
    file.write_text(file.read_text().replace('"pose"', '"GPS_1"'))
    fields = '{"_name": "GPS_1", "x_m": 1, "y_m": 0, "heading_rad": 0}'
    own = 0, f"flock/v1/{SITE}/sensor/robot/{id_for('GPS_1')}", fields
    desk.record(at(0, pose(0, 0)), own, at(0, scan(thing(1, 5, 0))))
    assert desk.runs()[0]["inputs"]["x"][0][0] == 4


def test_model_waits_for_the_last_retained_value(desk):
    desk.configure('inputs.x = ["count/a", "count/b", "sensor/robot/near/row"]')
    three = '{"replicas": {"1": [3, 0]}}'
    first, second = (
        (at_ms, f"flock/v1/{SITE}/count/robot/{name}", three, True)
        for at_ms, name in ((0, "a"), (90, "b"))
    )
    desk.record(first, reading(5, [1, 1]), second, reading(200, [2, 2]))
    runs = [(each["at_s"], each["inputs"]["x"][0]) for each in desk.runs()]
    assert runs == [(0.09, [3, 3, 1, 1]), (0.2, [3, 3, 2, 2])]


def test_state_of_catching_up_is_that_of_the_recorded_device(desk):
    desk.configure('inputs.x = ["catch-up/alone", "catch-up/caught_up", "count/a", "count/b"]')
    states = enumerate(("alone", "caught_up"))
    desk.record(
        *((n, "local/flockmq/catch-up", json.dumps({"state": state})) for n, state in states)
    )
    assert [each["inputs"]["x"][0][:2] for each in desk.runs()] == [[1, 0], [0, 1]]
