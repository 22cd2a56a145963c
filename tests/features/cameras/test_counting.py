"""A camera counts people in a film, and `flockmq model detect` shows what it sees in a photo."""

import asyncio
import json
from contextlib import aclosing

import numpy as np
import pytest
from typer.testing import CliRunner

from flockmq.cli.program import program
from flockmq.device import Device
from flockmq.features.cameras.sensor import make
from flockmq_agent.contract.errors import AgentError, SensorError
from flockmq_agent.core.config.device_config import BrokerConfig, Config, SensorConfig
from tests.features.cameras.detection_graphs import Known, brightest, brightest_rfdetr, dfine
from tests.support.waiting import DEADLINE_S, until

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

import cv2

from tests.features.cameras.figures import film, finder, picture

LINE = [[0.1, 0.7], [0.9, 0.7]]
TILL = [[0.5, 0.4], [1, 0.4], [1, 1], [0.5, 1]]


@pytest.fixture
def shop(tmp_path):
    """Return the options of a camera in a folder with its files."""
    (tmp_path / "finder.onnx").write_bytes(finder())
    (tmp_path / "names.txt").write_text("person")
    cv2.imwrite(str(tmp_path / "photo.png"), picture((0.7, 0.8)))
    return {
        "source": str(tmp_path / "door.avi"),
        "model": str(tmp_path / "finder.onnx"),
        "labels": str(tmp_path / "names.txt"),
        "format": "yolo-end2end",
        "kinds": ["person"],
    }


async def observe(options, name, is_last):
    """Return the observations of a camera until a condition holds for one."""

    camera = make("shop", options)
    camera.take_name(name)
    seen = []
    async with asyncio.timeout(DEADLINE_S), aclosing(camera.observations()) as observations:
        async for observation in observations:
            seen.append(observation)
            if is_last(observation):
                return seen
    raise AssertionError("it ended")


@pytest.mark.slow
async def test_film_of_two_crossings_is_counted(shop, tmp_path):
    way = [(0.7, y) for y in np.linspace(0.45, 0.95, 16)]
    film(tmp_path / "door.avi", [*way, *[None] * 4, *way[::-1], *[None] * 8], fps=40)
    options = shop | {"zones": {"till": TILL}, "lines": {"entry": LINE}, "frames_per_s": 240.0}
    options |= {"gone_ms": 50}

    def both(observation):
        return observation.reading["lines"]["entry"]["out"] == 1

    seen = await observe(options, "door", both)
    counts = [count for each in seen for count in each.counts]
    assert counts == [("entry", 1), ("entry-person", 1), ("entry", -1), ("entry-person", -1)]
    assert seen[-1].reading["lines"] == {"entry": {"in": 1, "out": 1}}
    assert {each.reading["person"] for each in seen} == {0, 1}
    assert any(each.reading["zones"] == {"till": {"person": 1}} for each in seen)
    assert any(sighting.zones == ("till",) for each in seen for sighting in each.sightings)


@pytest.mark.slow
async def test_camera_without_a_name_also_counts_for_programs_that_know_junctions(shop, tmp_path):
    film(tmp_path / "door.avi", [(0.7, 0.8)] * 20, fps=40)
    seen = await observe(shop | {"frames_per_s": 240.0}, "", lambda each: each.name == "junction")
    assert [each.name for each in seen[-2:]] == ["objects", "junction"]
    assert seen[-1].reading.vehicles == (0, 0, 1)
    assert seen[-1].reading.speed_mps == ()


@pytest.mark.slow_cases
@pytest.mark.parametrize("degrees", [90, 180, 270])
async def test_turned_camera_sees_the_figure_upright(shop, tmp_path, degrees):
    mounted = np.ascontiguousarray(np.rot90(picture((0.7, 0.8)), degrees // 90))
    cv2.imwrite(str(tmp_path / "photo.png"), mounted)
    options = shop | {"source": str(tmp_path / "photo.png"), "rotate": degrees, "frames_min": 1}
    (seen,) = await observe(options, "door", lambda _: True)
    assert seen.sightings[0].box == pytest.approx([0.65, 0.4, 0.75, 0.8], abs=0.015)


async def test_device_with_a_line_and_too_few_frames_has_a_problem(shop, tmp_path):
    film(tmp_path / "door.avi", [None] * 5)
    assert not list(make("shop", shop | {"frames_per_s": 1}).find_problems())
    options = shop | {"frames_per_s": 1, "lines": {"entry": LINE}}
    sensor = SensorConfig("flockmq_agent.sensors.camera.sensor:make", options, "door")
    config = Config(
        device="shop", state=str(tmp_path / "state"), broker=BrokerConfig(port=0), sensor=(sensor,)
    )
    async with Device(config) as device:
        await until(lambda: "door examines too few frames" in str(device.report()), "the problem")


@pytest.mark.slow
async def test_masked_figure_is_not_seen(shop, tmp_path):
    film(tmp_path / "door.avi", [(0.7, 0.8)] * 20, fps=40)
    options = shop | {"masks": [TILL], "frames_per_s": 240.0, "frames_min": 1}
    assert (await observe(options, "door", lambda _: True))[0].reading == {"person": 0}


def detect(tmp_path, options, *arguments):
    lines = [f"{key} = {json.dumps(value)}" for key, value in options.items()]
    config = tmp_path / "device.toml"
    config.write_text(
        'device = "shop"\n[[sensor]]\nname = "door"\nfactory = "flockmq_agent.sensors.camera.sensor:make"\n'
        "[sensor.options]\n" + "\n".join(lines)
    )
    photo = str(tmp_path / "photo.png")
    result = CliRunner().invoke(
        program("model"), ["model", "detect", photo, "--config", str(config), *arguments]
    )
    if isinstance(result.exception, AgentError):
        raise result.exception
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.slow
def test_detect_shows_boxes_scores_labels_and_zones(shop, tmp_path):
    (tmp_path / "till.txt").write_text("")
    out = tmp_path / "seen.png"
    text = detect(tmp_path, shop, "--out", str(out))
    assert "person" in text
    assert "1.00  x 0.65 to 0.75, y 0.40 to 0.80" in text
    photo, seen = cv2.imread(str(tmp_path / "photo.png")), cv2.imread(str(out))
    assert seen.shape == photo.shape
    assert (seen != photo).any()
    found = json.loads(detect(tmp_path, shop, "--json"))
    assert found["objects"][0]["box"] == pytest.approx([0.65, 0.4, 0.75, 0.8], abs=0.01)


@pytest.mark.slow
def test_detect_draws_an_arrow_to_the_right_of_a_line(shop, tmp_path):
    """The line runs from left to right, so its right side is below it."""
    out = tmp_path / "seen.png"
    cv2.imwrite(str(tmp_path / "photo.png"), np.zeros((500, 500, 3), np.uint8))
    detect(tmp_path, shop | {"lines.entry": LINE}, "--out", str(out))
    middle = cv2.imread(str(out))[:, 250].any(axis=1)
    assert middle[355:372].all()
    assert not middle[328:345].any()


@pytest.mark.slow
def test_detect_turns_the_photo_like_the_camera(shop, tmp_path):
    cv2.imwrite(str(tmp_path / "photo.png"), np.rot90(picture((0.7, 0.8))))
    assert "x 0.65 to 0.75, y 0.40 to 0.80" in detect(tmp_path, shop | {"rotate": 90})


def test_detect_reports_small_boxes_exactly(shop, tmp_path):
    box = (0.31234, 0.44567, 0.31789, 0.45123)
    (tmp_path / "tiny.onnx").write_bytes(dfine([Known(0, 0.9, box)]))
    options = shop | {"model": str(tmp_path / "tiny.onnx"), "format": "dfine"}
    (found,) = json.loads(detect(tmp_path, options, "--json"))["objects"]
    assert found["box"] == pytest.approx(box, abs=2e-6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "graph", "score"), [("yolo", brightest(), 1), ("rfdetr", brightest_rfdetr(), 0.93)]
)
def test_photos_shrink_as_in_the_training_of_a_model(shop, tmp_path, name, graph, score):
    """Without smoothing, which would mix these stripes of two white and two black pixels."""
    stripes = np.tile(np.repeat(np.uint8([0, 255, 255, 0]), 3).reshape(4, 3), (320, 160, 1))
    cv2.imwrite(str(tmp_path / "photo.png"), stripes)
    (tmp_path / "brightest.onnx").write_bytes(graph)
    options = shop | {"model": str(tmp_path / "brightest.onnx"), "format": name}
    (found,) = json.loads(detect(tmp_path, options, "--json"))["objects"]
    assert found["score"] == pytest.approx(score, abs=0.01)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("wrong", "arguments", "reason"),
    [
        ({}, ["--sensor", "gate"], "no camera gate; its cameras: door"),
        ({}, ["--out", "/nowhere/seen.png"], "cannot be written"),
        ({}, ["--out", "seen.txt"], r"choose \.jpg or \.png"),
        ({"format": "yolo"}, [], r'set format = .*"yolo-end2end"'),
    ],
)
def test_detect_explains_what_is_wrong(shop, tmp_path, wrong, arguments, reason):
    with pytest.raises(AgentError, match=reason):
        detect(tmp_path, shop | wrong, *arguments)


def test_detect_explains_a_photo_that_is_none(shop, tmp_path):
    (tmp_path / "photo.png").write_text("nothing")
    with pytest.raises(AgentError, match="not an image that OpenCV can read"):
        detect(tmp_path, shop)


SQUARE = [[0.1, 0.1], [0.9, 0.1], [0.9, 0.9], [0.1, 0.9]]


@pytest.mark.parametrize(
    ("regions", "reason"),
    [
        (
            {"zones": {"till": SQUARE[:2]}},
            r"zones\.till in .* has too few points: 2; give at least 3",
        ),
        (
            {"lines": {"entry": SQUARE[:1]}},
            r"lines\.entry in .* has too few points: 1; give at least 2",
        ),
        (
            {"zones": {"till": [SQUARE[i] for i in (0, 2, 1, 3)]}},
            r"zones\.till in .* crosses itself",
        ),
        ({"masks": [[*SQUARE, [0.1, 1.1]]]}, r"masks\.1 in .* \[0\.1, 1\.1\] outside the image"),
        ({"masks": [[*SQUARE, [40, 300]]]}, "fractions from 0 to 1"),
        ({"masks": {"street": SQUARE}}, '"masks" must be a list, not a table; see'),
        ({"zones": {"till": [[i / 99, i * i / 9801] for i in range(33)]}}, "at most 32"),
        ({"zones": {f"z{i}": SQUARE for i in range(33)}}, "has 33 entries; give at most 32"),
        ({"lines": {f"z{i}": SQUARE[:2] for i in range(33)}}, "has 33 entries; give at most 32"),
        ({"zones": {"The Till": SQUARE}}, "1 to 32 characters"),
        (
            {"zones": {"till": [[0, 0], [0.5, 0.5], [1, 1]]}},
            r"zones\.till in .* on one straight line",
        ),
        (
            {"zones": {"door": SQUARE, "till": "left"}},
            r'"till" in \[zones\] must be a list, not text',
        ),
        (
            {"zones": {"till": [0, 0, 1, 1]}},
            r'"till\[0\]" in \[zones\] must be a list, not a whole',
        ),
        (
            {"heights_m": {"car": 1.5, "person": "1.7"}},
            r'"person" in \[heights_m\] must be a number',
        ),
        ({"lines": {"obstacles": SQUARE[:2]}}, "rename it"),
        ({"lines": {"entry": [[0.1, 0.1], [0.1, 0.1]]}}, "a point twice in a row"),
        ({"lines": {"entry": [[0.1], [0.2]]}}, r"\[sensor\]"),
        ({"format": "yolov8"}, "must be one of ssd, yolo, yolo5"),
        ({"size": [640]}, r"\[sensor\]"),
    ],
)
def test_regions_that_cannot_be_used_are_explained(shop, regions, reason):
    with pytest.raises(SensorError, match=reason):
        make("shop", shop | {"source": 0} | regions)


def test_closed_shapes_of_all_kinds_are_accepted(shop):
    star = [[0.5, 0.1], [0.6, 0.4], [0.9, 0.5], [0.6, 0.6], [0.5, 0.9], [0.4, 0.6], [0.1, 0.5]]
    corner = [[0, 0], [1, 0], [1, 1], [0.5, 1], [0.5, 0.5], [0, 0.5]]
    make("shop", shop | {"source": 0, "zones": {"a": star, "b": corner, "c": SQUARE[:3]}})
