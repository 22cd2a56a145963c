"""What the page says about the fleet, from its own code in Node.js."""

import json
import shutil

import pytest

from tests.features.http.page.scripts import run_script

PROGRAM = """
import {{ Fleet }} from "./fleet.js";
const fleet = new Fleet();
fleet.reader = {{ device: "a", site: "town", acts: false, drills: [] }};
fleet.apply({{ now: 0, full: true, fleet: {sections} }});
Object.assign(fleet.figures, {figures});
console.log(JSON.stringify(fleet.{asked}()));
"""

pytestmark = pytest.mark.skipif(shutil.which("node") is None, reason="no Node.js")


def ask(tmp_path, asked, figures=(), **sections):
    """Return what a method of the page's fleet returns for records of the live feed."""
    texts = {"sections": json.dumps(sections), "figures": json.dumps(dict(figures))}
    return run_script(tmp_path, PROGRAM.format(asked=asked, **texts))


def verdict(tmp_path, figures=(), **sections):
    """Return the sentence at the top of the page."""
    return ask(tmp_path, "verdict", figures, **sections)


def test_worst_problem_is_the_title_and_the_others_follow(tmp_path):
    problems = [
        {"kind": "sensor", "device": "b", "what": "door is silent", "why": "it is away"},
        {"kind": "storage", "device": "a", "what": "the disk is nearly full", "level": "note"},
    ]
    found = verdict(tmp_path, {"problems": problems}, states={"a": "up", "b": "up"})
    assert (found["level"], found["title"]) == ("bad", "b: door is silent")
    assert found["text"] == "Details: it is away."
    assert [other["title"] for other in found["others"]] == ["a: the disk is nearly full"]


@pytest.mark.slow
def test_fleet_without_problems_is_well(tmp_path):
    assert verdict(tmp_path, states={"a": "up", "b": "up", "c": "stopped"}) == {
        "level": "good",
        "title": "All is well",
        "text": "All 2 devices are up.",
        "others": [],
    }


@pytest.mark.slow
def test_links_of_a_stopped_device_are_not_broken(tmp_path):
    states = {"a": "up", "b": "up", "c": "stopped", "d": "lost"}
    links = {"b c": [False, None], "c b": [True, 1.5], "b d": [True, 1.5]}
    found = ask(tmp_path, "pairs", states=states, links=links)
    assert {(a, b): state for a, b, state, *_ in found} == {
        ("b", "c"): "stopped",
        ("b", "d"): "down",
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("agreement", "lost", "level", "text"),
    [
        ({"b": "agrees", "c": "agrees"}, "", "good", "all 3 devices agree"),
        ({"b": "agrees", "c": "comparing"}, "", "note", "comparing: 2 of 3 devices agree"),
        ({"b": "agrees", "c": "differs"}, "", "bad", "c disagrees with a"),
        ({"b": "agrees"}, "cd", "note", "2 devices agree; 2 out of reach"),
        (
            {"b": "untold"},
            "",
            "note",
            "no device to compare with; 1 not compared",
        ),
    ],
)
def test_only_a_whole_fleet_agrees(tmp_path, agreement, lost, level, text):
    states = dict.fromkeys(["a", *agreement], "up") | dict.fromkeys(lost, "lost")
    found = ask(tmp_path, "agreed", states=states, agreement=agreement)
    assert found == {"level": level, "text": text}


@pytest.mark.slow
def test_walker_is_predicted_for_a_second_and_a_correction_causes_no_jump(tmp_path):
    program = """
    import { Glide } from "./glide.js";
    const glide = new Glide();
    glide.aim([0], 0, [2]);
    const shown = [glide.at(500)];
    glide.aim([3], 500, [2]);
    console.log(JSON.stringify([...shown, ...[500, 1000, 9000].map((ms) => glide.at(ms))].flat()));
    """
    assert run_script(tmp_path, program) == [1, 1, 4, 5]


@pytest.mark.slow
def test_device_whose_sensor_has_no_readings_senses(tmp_path):
    resources = {"a": {"sensors": {"camera": "delivering"}}, "b": {}}
    devices = ask(tmp_path, "devices", states={"a": "up", "b": "up"}, resources=resources)
    assert [each["senses"] for each in devices] == [True, False]
