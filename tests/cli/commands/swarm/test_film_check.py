"""How `flockmq swarm publish` tries a detector on the folder's films."""

import asyncio
import shutil
import sys
from collections import Counter

import numpy as np
import pytest

from flockmq.cli.apps.swarm.template import create_swarm
from flockmq.cli.commands.swarm.film_counts import FilmCounts, best_versions, first_lost_kind
from flockmq.testing import LocalFleet
from tests.agent.inference.model_kinds import OPERATOR
from tests.features.cameras import detection_graphs as graphs
from tests.features.cameras.coco import COCO_80, ssd_of
from tests.features.cameras.scripted import DETECTOR, GREEN, RED, film, yard
from tests.project.docs.pages import append, edit
from tests.support.program import run_cli
from tools.tflite_builder import Builder

CAMERA = """
[[sensor]]
name = "front"
source = 0
film = "{device}.mp4"
detector = "detect"
labels = "labels.txt"
kinds = ["Person"]
"""
PERSON = yard((2, 1, RED))


@pytest.fixture
def folder(tmp_path):
    create_swarm(folder := tmp_path / "farm", "farm", 2)
    append(folder / "rover.toml", CAMERA)
    (folder / "labels.txt").write_text("person\ncar\n")
    film(folder / "r1.mp4", [yard()] * 5, codec="mp4v")
    film(folder / "r2.mp4", [yard()] * 100 + [PERSON] * 300, codec="mp4v")
    for version in (1, 2):
        shutil.copy(DETECTOR, folder / f"detect-{version}.tflite")
    return folder


@pytest.fixture
async def publish(folder):
    """Publish a version of the detector at a device that runs it."""

    async def run(version, *options):
        at = "-p", device.port, "--wait-for", 1, "--latency-factor", 0
        return await asyncio.to_thread(
            run_cli, "swarm", "publish", folder, f"detect-{version}", *at, *options
        )

    async with LocalFleet(site="farm") as fleet:
        share = {"models": ["detect"], "unsigned": True}
        device = await fleet.add_device({"device": "r1", "share": share})
        yield run


def yolo_with_the_shapes_of_an_ssd():
    graph, half = Builder(), np.float32([[[0.1, 0.1, 0.3, 0.4, 0.4, 0]] + [[0] * 6] * 9])
    picture = graph.tensor("images", (1, 64, 64, 3), np.float32)
    constant = graph.tensor("half", half.shape, np.float32, data=half)
    rows = graph.tensor("rows", half.shape, np.float32)
    graph.operator(OPERATOR.ADD, [constant, constant], [rows])
    return graph.finish([picture], [rows])


def swap_labels(folder, version):
    (folder / "swapped.txt").write_text("car\nperson\n")
    (folder / f"detect-{version}.toml").write_text('labels = "swapped.txt"')


@pytest.mark.slow
async def test_version_that_finds_nobody_needs_consent_but_going_back_does_not(folder, publish):
    swap_labels(folder, 1)
    assert (
        "r2.mp4: of 16 frames, Person is found in 0 by the new version 1\n"
        in (await publish(1)).out
    )
    done = await publish(2)
    assert "r1.mp4: of 5 frames, Person is found in 0 by the new version 2, and in 0 by" in done.out
    assert "found in 12 by the new version 2, and in 0 by the current version 1" in done.out

    (folder / "detect-2.tflite").rename(folder / "detect-3.tflite")  # the device has its file
    swap_labels(folder, 3)
    refused = await publish(3)
    assert refused.code and "uploaded" not in refused.out and "yolo" not in refused.err
    assert (
        'detect-3 never finds "Person" in the videos, although version 2 finds it in 12 of 16'
        in refused.err
    )
    assert (await publish(1)).code == 0
    shutil.copy(DETECTOR, folder / "detect-2.tflite")
    assert (await publish(2)).code == 0
    done = await publish(3, "--ignore-readers")
    assert done.code == 0 and "warning: detect-3 never finds" in done.out


@pytest.mark.slow
async def test_advice_names_the_format_that_works_on_the_films(folder, publish):
    await publish(1)
    (folder / "detect-3.onnx").write_bytes(graphs.yolo5(graphs.THINGS[:1]))
    (folder / "three.txt").write_text("person\ncar\ndog")
    for format_ in ("ssd", "yolo-end2end"):
        (folder / "detect-3.toml").write_text(f'format = "{format_}"\nlabels = "three.txt"')
        told = (await publish(3)).err
        assert 'format = "yolo5"' in told and '" or "' not in told

    (folder / "detect-4.tflite").write_bytes(yolo_with_the_shapes_of_an_ssd())
    assert 'format = "yolo-end2end" works on the videos' in (await publish(4)).err
    (folder / "detect-4.toml").write_text('format = "yolo-end2end"')
    assert (await publish(4)).code == 0


@pytest.mark.slow
async def test_format_that_a_version_has_is_not_advised(folder, publish):
    edit(folder / "rover.toml", '["Person"]', '["person", "car"]')
    film(folder / "r2.mp4", [yard((2, 1, RED), (1, 3, GREEN))] * 5, codec="mp4v")
    await publish(1)
    (folder / "labels.txt").write_text("person\nperson\n")
    assert "check its format and labels in detect-2.toml" in (await publish(2)).err


@pytest.mark.slow
async def test_version_is_published_if_it_cannot_be_tried(folder, publish, monkeypatch):
    with monkeypatch.context() as without:
        without.setitem(sys.modules, "cv2", None)
        done = await publish(1)
    assert done.code == 0 and "not tested on the videos: reading videos needs OpenCV" in done.out
    swap_labels(folder, 2)
    (folder / "r2.mp4").write_text("<html>")
    done = await publish(2)
    assert (
        done.code == 0 and "warning: detect-2 is not tested on r2.mp4: it is incomplete" in done.out
    )
    for name in ("r1.mp4", "r2.mp4"):
        (folder / name).unlink()
    done = await publish(1)
    assert done.code == 0 and "not tested on the videos: the folder has no videos" in done.out


@pytest.mark.slow
async def test_camera_without_kinds_allows_other_names_but_no_blind_version(folder, publish):
    edit(folder / "rover.toml", 'kinds = ["Person"]', "")
    await publish(1)
    (folder / "detect-3.tflite").write_bytes(yolo_with_the_shapes_of_an_ssd())
    assert 'detect-3 never finds "person"' in (await publish(3)).err
    swap_labels(folder, 2)
    assert 'detect-2 never finds "person"' in (await publish(2)).err
    (folder / "swapped.txt").write_text("human\ncar\n")
    done = await publish(2)
    assert done.code == 0 and 'warning: detect-2 never finds "person"' in done.out


@pytest.mark.slow
async def test_first_version_that_finds_nobody_is_tried_in_other_formats(folder, publish):
    (folder / "detect-1.tflite").write_bytes(yolo_with_the_shapes_of_an_ssd())
    refused = await publish(1)
    assert refused.code and 'format = "yolo-end2end" works on the videos' in refused.err
    done = await publish(1, "--ignore-readers")
    assert done.code == 0 and 'format = "yolo-end2end" works on the videos' in done.out


@pytest.mark.slow
async def test_first_version_with_contradicting_labels_runs_if_its_kinds_are_right(folder, publish):
    (folder / "detect-1.tflite").write_bytes(ssd_of(90))
    (folder / "labels.txt").write_text("\n".join(COCO_80))
    assert "COCO's list of 80" in (await publish(1)).err
    edit(folder / "rover.toml", '["Person"]', '["Person", "dog"]')
    assert "COCO's list of 80" in (await publish(1, "--first")).err
    edit(folder / "rover.toml", '["Person", "dog"]', '["Person"]')
    done = await publish(1, "--first")
    assert done.code == 0 and "warning: detect-1.tflite has 90 classes" in done.out


def counts(*films):
    """Return the counts of films of ten frames, given in how many of each the versions find a person."""
    return [FilmCounts("f", 10, ["person"], [Counter(person=n) for n in each]) for each in films]


def test_kind_is_lost_only_if_it_was_usual_and_is_never_found():
    assert first_lost_kind(counts((0, 0), (0, 6)))[0] == "person"
    assert first_lost_kind(counts((0, 5), (0, 5))) is None
    assert first_lost_kind(counts((0, 10), (1, 10))) is None


def test_format_that_finds_people_in_an_empty_room_is_not_the_best():
    assert best_versions(counts((10, 10, 0, 9), (10, 0, 0, 0)), 3) == [1]
    assert best_versions(counts((4, 9, 9)), 3) == [1, 2]
    assert best_versions(counts((0, 0, 9)), 2) == best_versions(counts((9,)), 0) == []
