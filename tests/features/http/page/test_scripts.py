"""The page's words, ages and viewport, without a browser."""

import json
import shutil

import pytest

from tests.features.http.page.scripts import run_script

pytestmark = pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")

BROWSER = """
const nothing = () => {};
let now = 1e6;
Date.now = performance.now = () => now;
Object.assign(globalThis, {
  location: { search: "", href: "http://127.0.0.1/" }, document: { addEventListener: nothing },
  addEventListener: nothing,
  matchMedia: nothing, setInterval: nothing, fetch: async () => ({ ok: true, json: () => ({}) }),
});
const print = (value) => console.log(JSON.stringify(value));
"""


@pytest.mark.slow
def test_page_repeats_neither_names_nor_problems_and_has_no_negative_zero(tmp_path):
    program = """
    const { nameOf, textOf } = await import("./readings.js");
    const fleet = new (await import("./fleet.js")).Fleet();
    fleet.figures.problems = [..."abc"].map((device) =>
      ({ kind: "model", device, what: "refused", why: device < "c" ? "x" : "y" }));
    const { title, others } = fleet.verdict();
    print([nameOf("inference/a/speed/outputs.speed.0.0")[0], textOf(-0), title, others.length]);
    """
    assert run_script(tmp_path, BROWSER + program) == ["speed", "0", "a and b: refused", 1]


@pytest.mark.slow
def test_each_model_has_its_own_version_processor_and_time(tmp_path):
    program = """
    const { modelsOf } = await import("./panels.js");
    const models = [{ name: "detect", running: "2" }, { name: "drive", running: "1" }];
    const others = [["detect", "Edge TPU", 15], ["door.onnx", "CPU, ONNX Runtime", 90], ["far", "gateway", 40]];
    const shown = modelsOf({ models, others, runsOn: "CPU, LiteRT", decision: 1 });
    print(shown.map(({ title, runsOn, ms }) => [title, runsOn, ms]));
    """
    assert run_script(tmp_path, BROWSER + program) == [
        ["drive 1", "CPU, LiteRT", 1],
        ["detect 2", "Edge TPU", 15],
        ["door.onnx", "CPU, ONNX Runtime", 90],
        ["far", "gateway", 40],
    ]


@pytest.mark.slow
def test_readings_have_the_digits_that_a_person_wants(tmp_path):
    cases = [
        ("x_m", -4.752367, "m", "-4.75 m"),
        ("x_m", -3.6e-16, "m", "0 m"),
        ("depth_m", 0.004, "m", "0.004 m"),
        ("heading_rad", 4.055771, "", "4.06"),
        ("outputs.speed.0.0", 0.06224593, "", "0.0622"),
        ("volts", 3.297, "V", "3.297 V"),
        ("kwh", 123456.78912, "", "123,456.79"),
        ("gps.lat", 53.54123456, "", "53.541235"),
        ("latency", 53.54123456, "", "53.54"),
        ("leak", 1.2345e-12, "", "1.23e-12"),
        ("count", 123456789, "", "123,456,789"),
    ]
    program = f"""
    const {{ glanceOf, textOf }} = await import("./readings.js");
    const shown = {json.dumps(cases)}.map(([field, value, unit]) => glanceOf(`sensor/a/b/${{field}}`, value, unit));
    print([shown, textOf(53.54123456)]);
    """
    assert run_script(tmp_path, BROWSER + program) == [[text for *_, text in cases], "53.54123456"]


@pytest.mark.slow
def test_feed_whose_frames_have_waited_is_not_live(tmp_path):
    program = """
    const { follow } = await import("./feed.js");
    const states = [];
    const socket = await new Promise((opened) => {
      globalThis.WebSocket = function () { opened(this); };
      follow({ onEnter: nothing, onFrame: nothing, onState: (state) => states.push(state) });
    });
    for (const sent of [0, 1000, 2000, 12000]) {
      socket.onmessage({ data: JSON.stringify({ now: sent }) });
      now += 4000;
    }
    print(states);
    """
    assert run_script(tmp_path, BROWSER + program) == ["live", "live", "late", "live"]


def test_viewport_follows_fingers_keys_and_a_robot(tmp_path):
    program = """
    const on = {}, views = [], size = { width: 400, height: 200 };
    const canvas = { clientWidth: 400, clientHeight: 200, classList: { toggle: nothing }, setPointerCapture: nothing };
    canvas.addEventListener = (type, handle) => { on[type] = handle; };
    const viewport = new (await import("./viewport.js")).Viewport(canvas, nothing);
    const floor = { shown: () => [0, 0, 200, 100], places: new Map([["r", { glide: { at: (time) => [time, 5] } }]]) };
    const look = (time) => views.push(Object.values(viewport.at(floor, time, size)));
    const finger = (type, pointerId, offsetX) => on[`pointer${type}`]({ pointerId, offsetX, offsetY: 100 });
    look();
    finger("down", 1, 100); finger("down", 2, 120); finger("move", 2, 200); look();
    finger("up", 2); finger("move", 1, 150); look();
    finger("move", 1, 9000); look();
    viewport.follow("r"); look(7); look(8);
    viewport.press("ArrowUp"); look(9);
    viewport.press("0"); look();
    print(views);
    """
    whole, pinched, dragged, at_the_edge, *followed, panned, reset = run_script(
        tmp_path, BROWSER + program
    )
    assert whole == reset == [100, 50, 2]
    assert (pinched, dragged, at_the_edge) == ([60, 50, 10], [55, 50, 10], [0, 50, 10])
    assert (followed, panned) == ([[7, 5, 10], [8, 5, 10]], [8, 11, 10])


@pytest.mark.slow
def test_all_is_not_well_while_a_robot_may_not_move_and_its_crashed_agent_is_named(tmp_path):
    program = """
    const fleet = new (await import("./fleet.js")).Fleet();
    for (const name of ["r10", "r2"]) {
      fleet.states.set(name, "up");
      fleet.resources.set(name, { reasons: ["no pose"] });
    }
    const { title, text } = fleet.verdict();
    fleet.figures.problems = [{ kind: "agent", device: "r2", what: "the agent has crashed" }];
    const { why } = fleet.heldOf("r2");
    fleet.resources.set("r2", { stop: "off" });
    fleet.results.set("r2 drive", [["speed", 1]]);
    fleet.dated.set("r2 drive", now - 8000);
    const [{ held }] = fleet.devices();
    fleet.figures.problems = [];
    const [{ result }] = fleet.devices();
    print([title, text, why, held.text, result]);
    """
    assert run_script(tmp_path, BROWSER + program) == [
        "r2 and r10: may not move", "Details: no pose.", "the agent has crashed",
        "the agent has crashed", "speed 1 (8 s ago)",
    ]  # fmt: skip
