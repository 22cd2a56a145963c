"""A detector's labels against its file: at packing, and with each source of the model."""

import io
import random
import zipfile
from contextlib import AsyncExitStack

import msgspec
import pytest

from flockmq.cli.commands.model.detectors import describe_detector
from flockmq.cli.commands.model.packing_options import DetectorOptions
from flockmq.features.cameras.detection.class_names import name_classes
from flockmq.features.cameras.detection.model import (
    DetectionModel,
    ModelDescription,
    ModelSettings,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.runtimes.stated_classes import StatedClasses, stated_classes
from flockmq_agent.models.label_files.label_notations import labels_of
from flockmq_agent.models.manifest import Detection
from tests.agent.inference.workbench import Workbench
from tests.features.cameras.coco import COCO_80, COCO_90, ssd_of
from tests.features.cameras.detection_graphs import GRAPHS
from tests.features.cameras.scripted import DETECTOR, RED, film, scene
from tests.support.waiting import until

OWN = {"names": "{0: 'person', 1: 'car', 2: 'dog'}"}


def with_document(model, text):
    file = io.BytesIO(model)
    with zipfile.ZipFile(file, "a") as archive:
        archive.writestr("labelmap.txt", text)
    return file.getvalue()


def named(lines, count=0, own=(), shown=None):
    stated = StatedClasses(count, "\n".join(own))
    return name_classes(labels_of("\n".join(lines)), shown, stated)


def numbered(names, first=0):
    return [f"{at} {name}" for at, name in enumerate(names, first) if name != "n/a"]


@pytest.mark.parametrize("classes", [1, 90, 300])
def test_ssd_states_its_number_of_classes_and_its_names(classes):
    assert stated_classes(ssd_of(classes)) == StatedClasses(classes)
    assert stated_classes(with_document(ssd_of(classes), "a\nb")) == StatedClasses(classes, "a\nb")


def test_damaged_file_raises_nothing():
    model, draw, counts = with_document(ssd_of(2), "a\nb"), random.Random(1), set()
    for _ in range(500):
        damaged = bytearray(model)
        for _ in range(10):
            damaged[draw.randrange(8, len(model))] = draw.randrange(256)
        counts.add(stated_classes(bytes(damaged)).count)
    assert counts >= {0, 2}


@pytest.mark.parametrize(
    "first",
    ["__background__", "_background_", "Background", "BG", "<bg>", "N/A", "unlabeled", "None", "---", "背景"],
)  # fmt: skip
def test_background_is_dropped_only_if_it_is_one_name_too_many(first):
    lines, right = [first, "person", "car"], ({0: "person", 1: "car"}, None)
    assert named(lines, count=2) == named(lines, shown=2) == named(lines, own=["a", "b"]) == right
    assert named(numbered(lines), count=2) == right
    kept = dict(enumerate(lines)), None
    assert named(lines, count=3) == named(lines, shown=3) == kept


@pytest.mark.parametrize(
    ("format_", "names", "remedy"),
    [
        ("ssd", ["__background__", "person"], "remove the first label"),
        ("yolo-end2end", ["BG", "person"], "remove the first label"),
        ("ssd", COCO_80, "COCO's list of 90"),
        ("ssd", ["n/a", "person"], ""),
        ("ssd", COCO_90, ""),
        ("yolo-end2end", COCO_80, ""),
    ],
)
def test_usual_mistakes_are_named_if_the_number_of_classes_is_unknown(format_, names, remedy):
    """That is so with some formats, and behind a helper up to release 0.13.0."""
    packed = Detection(format=format_, labels=tuple(names))
    description = ModelDescription("it", (1, 64, 64, 3), (("joined", (1, 9, 6)),), packed=packed)
    model = DetectionModel(description, ModelSettings("ssd"))
    assert list(model.names.values()) == names
    doubt = model.contradiction
    assert (remedy in doubt.do and not doubt.is_certain) if remedy else doubt is None


def test_list_that_ends_with_the_background_keeps_its_first_name():
    with pytest.raises(ValueError, match="has 2 classes, but the labels file has 3 names"):
        named(["N/A", "person", "no object"], shown=2)


@pytest.mark.parametrize(
    "lines",
    [
        COCO_90,
        ["???", *COCO_90],
        ["background", *COCO_90, "hair brush"],
        [*COCO_90, "hair brush"],
        [*COCO_90, "n/a", "n/a"],
        numbered(COCO_90),
        numbered(["background", *COCO_90]),
        ["0 person", "17 dog"],
        ["person"],
        ["Person", "bicycle"],
    ],
)
@pytest.mark.parametrize("own", [(), COCO_90, ["A licence."]])
def test_right_lists_of_coco_are_accepted(lines, own):
    names, contradiction = named(lines, 90, own)
    assert (names[0].lower(), names.get(17, "dog"), contradiction) == ("person", "dog", None)


@pytest.mark.parametrize(
    ("lines", "count", "own", "words"),
    [
        (COCO_80, 90, (), "new lines 12, 26, 29, 30, 45, 66, 68, 69, 71, 83"),
        (COCO_80, 90, COCO_90, "COCO's list of 80"),
        (numbered(COCO_80), 90, (), "COCO's list of 80"),
        (["background", *COCO_80], 90, (), "COCO's list of 80"),
        (COCO_80 + ["n/a"] * 10, 90, (), "COCO's list of 80"),
        (numbered(COCO_90, 1), 90, (), "person is class 0"),
        (["1 person", "18 dog"], 90, (), "person is class 0"),
        (["person", "car"], 90, (), "has 90 classes, but the number of labels is 2"),
        (COCO_90, 2, (), "has 2 classes, but the number of labels is 90"),
        (["1 cat", "2 dog"], 2, (), "number the labels from 0"),
        (["Dog", "cat"], 2, ["cat", "dog"], "the file's order, which begins with cat, dog"),
        (COCO_90, 0, COCO_80, 'calls its class 11 "thing 12"'),
    ],
)
def test_contradiction_says_what_to_write(lines, count, own, words):
    names, (why, do, is_certain) = named(lines, count, own)
    assert words in f"{why}; {do}" and is_certain
    assert names == labels_of("\n".join(lines)).names


@pytest.mark.parametrize("lines", [["mensch", "auto", "lkw"], ["person", "car", "car"]])
@pytest.mark.parametrize("shown", [None, 3])
def test_classes_may_be_renamed_and_merged(lines, shown):
    assert named(lines, 0, ["person", "car", "truck"], shown) == (dict(enumerate(lines)), None)


@pytest.fixture
def workbench(tmp_path, call):
    return Workbench(tmp_path, call)


def test_packing_refuses_cocos_80_names_for_90_classes_unless_they_are_tolerated(workbench, capsys):
    draft, printed = workbench.pack(ssd_of(90), "--format ssd", COCO_80)
    assert draft is None and "COCO's list of 80" in printed

    draft = workbench.version(ssd_of(90), "--format ssd")
    files, labels = [("m.tflite", ssd_of(90))], workbench.folder / "labels.txt"
    with pytest.raises(ModelUnusable):
        describe_detector(draft, DetectorOptions("ssd", labels), files)
    options = DetectorOptions(
        "ssd", labels, tolerates=lambda _, right: right == {"person", "bicycle"}
    )
    assert describe_detector(draft, options, files).detection.labels == (*COCO_80,)
    assert "warning: m.tflite has 90 classes" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("format_", ["yolo", "yolo-end2end"])
def test_packing_keeps_the_order_of_the_files_own_names(workbench, format_):
    model, options = GRAPHS[format_](metadata=OWN), f"--format {format_}"
    draft, printed = workbench.pack(model, options, ["car", "dog", "person"])
    assert draft is None and "begins with person, car, dog" in printed
    renamed = workbench.version(model, options, ["__background__", "mensch", "car", "hund"])
    assert renamed.detection.labels == ("mensch", "car", "hund")


@pytest.mark.slow
def test_one_name_too_many_is_packed_with_a_warning(workbench):
    draft, printed = workbench.pack(
        DETECTOR.read_bytes(), "--format ssd", ["floor", "person", "car"]
    )
    assert draft.detection.labels == ("floor", "person", "car")
    assert (
        "warning: model has 2 classes" in printed and 'remove the first label, "floor"' in printed
    )


@pytest.mark.parametrize(("size", "overruled"), [((640, 360), []), ((640, 480), ["size"])])
def test_size_that_packing_has_rounded_up_counts_as_used(size, overruled):
    outputs, packed = (("joined", (1, 7, 100)),), Detection(format="yolo")
    description = ModelDescription("it", (1, 3, 384, 640), outputs, packed=packed)
    assert DetectionModel(description, ModelSettings("yolo", size=size)).overruled_keys == overruled


CAMERA = """
[[sensor]]
name = "front"
source = "film.avi"
frames_per_s = 20
rest_ms = 0
frames_min = 1
deadline_ms = 60000
"""
SOURCES = {
    "file": f'{CAMERA}model = "model"\n',
    "published": f'{CAMERA}detector = "m"\nunsigned = true\n',
    "helper": f'[ask]\n{CAMERA}detector = "m"\n',
    "shared here": f'[ask]\n[share]\nmodels = ["m"]\n{CAMERA}detector = "m"\n',
}


async def seen_with(workbench, source, keys, packed=()):
    """Run the SSD of two classes on a thing of its first. Return what the camera calls that, and its problems."""
    film(workbench.folder / "film.avi", [scene((1, 1, RED))] * 100, 20)
    draft = workbench.version(DETECTOR.read_bytes(), "--format ssd")
    # Releases up to 0.13.0 packed any names.
    package = workbench.folder / f"m-{draft.version}/package.json"
    fields = msgspec.json.decode(package.read_bytes())
    fields["draft"]["detection"]["labels"] = packed
    package.write_bytes(msgspec.json.encode(fields))
    async with AsyncExitStack() as stack:
        helper = None
        if source == "helper":
            shares = workbench.device('[share]\nmodels = ["m"]', "helper")
            helper = await stack.enter_async_context(shares)
        pi = await stack.enter_async_context(
            workbench.device(SOURCES[source] + keys, beside=helper)
        )
        if source != "file":
            await workbench.upload(draft, helper or pi)
        camera = pi.device._context.sensors["front"]
        await until(lambda: camera.newest_boxes() and camera.newest_boxes().detections, "a box")
        problems = [f"{each.what}: {each.why}" for each in camera.find_problems()]
        return camera.newest_boxes().detections[0].kind, [
            each for each in problems if "detector" in each
        ]


@pytest.mark.slow
@pytest.mark.long_cases(keep_every=5)
@pytest.mark.parametrize(
    ("source", "is_packed"),
    [*((source, False) for source in SOURCES), ("published", True), ("helper", True)],
)
@pytest.mark.parametrize(
    ("names", "problem"),
    [(("__background__", "person", "car"), ""), (tuple(COCO_90), "the labels contradict")],
    ids=["background", "another model's"],
)
async def test_each_source_treats_labels_alike(workbench, source, is_packed, names, problem):
    (workbench.folder / "own.txt").write_text("\n".join(names))
    keys, packed = ("", names) if is_packed else ('labels = "own.txt"', ())
    kind, problems = await seen_with(workbench, source, keys, packed)
    assert kind == "person"
    assert [problem in each for each in problems] == [True] * bool(problem)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["file", "helper"])
async def test_kind_that_is_no_label_is_a_problem(workbench, source):
    (workbench.folder / "own.txt").write_text("person\ncar")
    keys = 'labels = "own.txt"\nkinds = ["person", "cars"]'
    kind, (problem,) = await seen_with(workbench, source, keys)
    assert kind == "person" and 'no class is called "cars"' in problem
