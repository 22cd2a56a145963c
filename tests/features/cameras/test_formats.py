"""Detection models of each format, as ONNX files that return known objects."""

import msgspec
import numpy as np
import pytest

from flockmq.features.cameras.detection.detector import Detector
from flockmq.features.cameras.detection.formats import FORMATS, Format
from flockmq.features.cameras.detection.model_files import ImageSizeError, as_detector
from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.geometry.overlaps import overlaps
from flockmq.features.cameras.options import Options
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.tensors.image_input import PixelConverter
from flockmq_agent.models.packages.onnx_metadata import facts_of
from tests.features.cameras.detection_graphs import (
    GRAPHS,
    HEIGHT,
    THINGS,
    WIDTH,
    Known,
    corners,
    rfdetr,
    rtdetr,
    rtdetr_yolo,
    rtdetr_yolo_old,
    yolo,
    yolo5_old,
    yolo9_dual,
    yolo_values,
)
from tests.features.cameras.detection_graphs import model as detection_model
from tests.features.cameras.scripted import DETECTOR

NAMES = ("person", "car", "dog")
SHAPE = (1, 3, HEIGHT, WIDTH)


@pytest.fixture
def camera_model(tmp_path):
    """Write a model and its labels, and return what detects with them."""

    def write(data, format_, *, labels=NAMES, **more):
        (tmp_path / "model.onnx").write_bytes(data)
        (tmp_path / "labels.txt").write_text("\n".join(labels))
        chosen = {"source": 0, "model": str(tmp_path / "model.onnx"), "format": format_}
        if labels:
            chosen["labels"] = str(tmp_path / "labels.txt")
        return Detector(msgspec.convert(chosen | more, Options))

    return write


async def look(detector, picture, score_min=0.5):
    """Return what a detector finds in a picture, RGB."""

    try:
        await detector.start()
        _, result = await detector.infer_filled(lambda into: detector.model.fill(picture, into))
    finally:
        await detector.stop()
    frame = Frame(picture, 0, aspect=picture.shape[1] / picture.shape[0])
    return detector.model.read(result.outputs, frame, score_min)


@pytest.mark.parametrize("format_", GRAPHS)
@pytest.mark.parametrize("size", [(80, 160), pytest.param((400, 800), marks=pytest.mark.slow)])
async def test_known_objects_are_found_in_each_format(camera_model, format_, size):
    check_known(
        await look(camera_model(GRAPHS[format_](), format_), np.zeros((*size, 3), np.uint8))
    )


def check_known(found, things=THINGS):
    """Check kinds, scores and boxes."""
    assert [(each.kind, round(each.score, 2)) for each in found] == [
        (NAMES[thing.kind], thing.score) for thing in things
    ]
    boxes = [(top, left, bottom, right) for left, top, right, bottom in (t.box for t in things)]
    assert np.diag(overlaps([each.box for each in found], boxes)).min() >= 0.99


@pytest.mark.parametrize(
    ("format_", "data", "things"),
    [
        ("yolo5", yolo5_old(), THINGS),
        ("yolo", yolo9_dual(), THINGS),
        ("rtdetr", rtdetr_yolo(), THINGS),
        ("rtdetr", rtdetr_yolo_old(), THINGS),
        ("rtdetr", rtdetr_yolo_old(THINGS[::2], 2), THINGS[::2]),
    ],
    ids=["YOLOv5 up to v6.1", "dual YOLOv9", "RT-DETR of Ultralytics", "before", "two classes"],
)
async def test_known_objects_are_found_in_files_with_other_outputs(
    camera_model, format_, data, things
):
    check_known(await look(camera_model(data, format_), np.zeros((80, 160, 3), np.uint8)), things)


@pytest.mark.slow
async def test_rtdetr_that_is_taken_for_a_yolo_is_reported(camera_model, caplog):
    """Both may have an output (1, boxes, 6)."""
    picture = np.zeros((80, 160, 3), np.uint8)
    await look(camera_model(GRAPHS["yolo-end2end"](), "yolo-end2end"), picture)
    assert "RT-DETR" not in caplog.text
    await look(camera_model(rtdetr_yolo(), "yolo-end2end"), picture)
    assert 'probably an RT-DETR; set format = "rtdetr"' in caplog.text


async def test_masks_of_a_yolo_are_no_classes(camera_model):
    data = detection_model(
        {"output0": yolo_values(classes=35), "output1": np.zeros((1, 32, 24, 40), np.float32)}
    )
    with pytest.raises(SensorError, match=r"yolo has one output"):
        await look(camera_model(data, "yolo", labels=()), np.zeros((80, 160, 3), np.uint8))


async def test_coco_names_that_begin_with_a_person_fit_a_pretrained_rfdetr(camera_model):
    """It has 91 columns, of which the first is no class."""
    things = [THINGS[0]._replace(kind=1), THINGS[1]._replace(kind=90)]
    names = ("person", *(f"class {number}" for number in range(2, 90)), "toothbrush")
    detector = camera_model(rfdetr(things, columns=91), "rfdetr", labels=names, kinds=["person"])
    assert [each.kind for each in await look(detector, np.zeros((80, 160, 3), np.uint8))] == [
        "person"
    ]


@pytest.mark.slow
async def test_names_that_are_off_by_one_in_a_trained_rfdetr_are_reported(camera_model, caplog):
    """Models trained with rfdetr up to 1.4.3 count from 1."""
    things = [THINGS[0]._replace(kind=1), THINGS[1]._replace(kind=3)]
    picture = np.zeros((80, 160, 3), np.uint8)
    await look(camera_model(rfdetr(), "rfdetr"), picture)
    assert "off by one" not in caplog.text
    await look(camera_model(rfdetr(things), "rfdetr", labels=NAMES), picture)
    assert "number them from 1, as in `1 person`" in caplog.text
    numbered = [f"{number} {name}" for number, name in enumerate(NAMES, 1)]
    found = await look(camera_model(rfdetr(things), "rfdetr", labels=numbered), picture)
    assert [each.kind for each in found] == ["person", "dog"]


def test_all_formats_are_tested():
    assert set(GRAPHS) == set(FORMATS) == set(Format) - {Format.SSD}


def seen_by_the_model(camera_model, format_, picture):
    """Return the numbers that a model gets for a picture."""
    model = camera_model(GRAPHS[format_](), format_).model
    pixels = np.zeros(SHAPE, np.uint8)
    model.fill(picture, pixels)
    return PixelConverter(TensorInfo(SHAPE, "float32"), model.pixels).convert(pixels)


@pytest.mark.parametrize(
    ("format_", "colours", "above", "below"),
    [
        ("yolo", (200 / 255, 100 / 255, 0), 114 / 255, 114 / 255),
        ("yolo5", (200 / 255, 100 / 255, 0), 114 / 255, 114 / 255),
        ("yolo-end2end", (200 / 255, 100 / 255, 0), 114 / 255, 114 / 255),
        ("yolox", (0, 100, 200), None, 114),
        ("detr", (1.3070, -0.2850, -1.8044), None, None),
        ("rfdetr", (1.3070, -0.2850, -1.8044), None, None),
        ("rtdetr", (200 / 255, 100 / 255, 0), None, None),
        ("rtdetr-yolo", (200 / 255, 100 / 255, 0), None, None),
        ("dfine", (200 / 255, 100 / 255, 0), None, None),
    ],
)
def test_pictures_are_as_in_training(camera_model, format_, colours, above, below):
    """Colours as the format orders and scales them; grey at the sides that a picture does not fill."""
    picture = np.full((80, 160, 3), (200, 100, 0), np.uint8)
    seen = seen_by_the_model(camera_model, format_, picture)[0]
    np.testing.assert_allclose(seen[:, HEIGHT // 2, WIDTH // 2], colours, atol=1e-3)
    for row, grey in ((0, above), (HEIGHT - 1, below)):
        wanted = colours if grey is None else [grey] * 3
        np.testing.assert_allclose(seen[:, row, 0], wanted, atol=1e-3)


@pytest.mark.parametrize(("format_", "rows"), [("yolo", 54), ("yolox", 53)])
def test_fractions_of_pixels_are_rounded_as_in_training(camera_model, format_, rows):
    """A picture of 319 x 107 pixels would fill 160 x 53.7."""
    seen = seen_by_the_model(camera_model, format_, np.zeros((107, 319, 3), np.uint8))
    assert (seen[0, 0, :, 0] == 0).sum() == rows


@pytest.mark.parametrize(
    ("format_", "top", "rows"), [("yolo", 21, 54), ("yolox", 0, 107 * 160 / 319)]
)
async def test_boxes_count_fractions_of_pixels_as_the_makers_do(camera_model, format_, top, rows):
    """YOLO does not count those of a picture of 319 x 107 pixels, which fills 160 x 53.7. YOLOX does."""
    found = await look(camera_model(GRAPHS[format_](), format_), np.zeros((107, 319, 3), np.uint8))
    _, above, _, below = corners("top left" if format_ == "yolox" else "centred")[0]
    edges = [(above - top) / rows, (below - top) / rows]
    assert [found[0].box[0], found[0].box[2]] == pytest.approx(np.clip(edges, 0, 1), abs=1e-5)


async def test_last_column_of_rfdetr_is_a_class_if_labels_name_it(camera_model):
    """As in its files for COCO, which have 91 columns for the numbers 0 to 90."""
    data = rfdetr([THINGS[0]._replace(kind=3)])
    detector = camera_model(data, "rfdetr", labels=(*NAMES, "toothbrush"))
    found = await look(detector, np.zeros((80, 160, 3), np.uint8))
    assert [each.kind for each in found] == ["toothbrush"]


async def test_rfdetr_may_have_the_output_names_of_hugging_face(camera_model):
    data = rtdetr(classes=4)
    found = await look(camera_model(data, "rfdetr"), np.zeros((80, 160, 3), np.uint8))
    assert [each.kind for each in found] == [NAMES[thing.kind] for thing in THINGS]


async def test_objects_of_one_class_that_overlap_little_are_all_found(camera_model):
    things = [Known(0, 0.9, (0.1, 0.1, 0.4, 0.9)), Known(0, 0.8, (0.25, 0.1, 0.55, 0.9))]
    assert (
        len(await look(camera_model(yolo(things), "yolo"), np.zeros((80, 160, 3), np.uint8))) == 2
    )


async def test_picture_size_that_the_file_leaves_open_is_asked_for(camera_model):
    data = yolo(size=("height", "width"))
    with pytest.raises(SensorError, match=r"size of its input images; add size = \[640, 640\]"):
        camera_model(data, "yolo")
    detector = camera_model(data, "yolo", size=[WIDTH, HEIGHT])
    assert len(await look(detector, np.zeros((80, 160, 3), np.uint8))) == len(THINGS)
    with pytest.raises(
        SensorError, match=r"expects images of \[160, 96\], not \[96, 160\]; remove size"
    ):
        camera_model(yolo(), "yolo", size=[96, 160])


@pytest.mark.parametrize(
    ("format_", "given", "grown"),
    [("yolo", 90, 128), ("yolox", 416, 416), ("yolo5", 720, 768), ("detr", 90, 90)],
)
def test_open_picture_size_of_a_yolo_grows_to_whole_cells(format_, given, grown):
    """Its layers do not fit together otherwise."""
    data = as_detector(yolo(size=("height", "width")), Format(format_), (given, given))
    assert facts_of(data).inputs == {"images": (1, 3, grown, grown)}


def test_fixed_picture_size_of_a_yolo_stays():
    data = yolo(size=(HEIGHT, WIDTH))
    assert facts_of(as_detector(data, Format.YOLO, (WIDTH, HEIGHT))).inputs == facts_of(data).inputs
    with pytest.raises(ImageSizeError, match=rf"\[{WIDTH}, {HEIGHT}\], not \[{WIDTH}, 90\]"):
        as_detector(data, Format.YOLO, (WIDTH, 90))


async def test_labels_come_from_the_file_if_there_are_no_others(camera_model):
    data = yolo(metadata={"names": "{0: 'person', 1: 'car', 2: 'dog'}"})
    detector = camera_model(data, "yolo", labels=(), kinds=["dog"])
    assert [each.kind for each in await look(detector, np.zeros((80, 160, 3), np.uint8))] == ["dog"]


@pytest.mark.parametrize(
    ("labels", "is_odd"),
    [
        (("0 person", "1 dog", "2 bus"), False),
        (("1 person", "2 dog", "3 bus"), True),
        (("", *NAMES), True),
    ],
)
async def test_names_that_begin_at_one_are_reported_if_the_model_has_no_number_of_classes(
    camera_model, caplog, labels, is_odd
):
    await look(
        camera_model(GRAPHS["yolo-end2end"](), "yolo-end2end", labels=labels),
        np.zeros((80, 160, 3), np.uint8),
    )
    assert ("number them from 0" in caplog.text) == is_odd


@pytest.mark.parametrize("format_", ["yolo", "ssd"])
@pytest.mark.parametrize("data", [b"PK\x03\x04 of PyTorch", b"", yolo()[:-100]])
def test_file_that_is_no_model_is_explained(camera_model, format_, data):
    with pytest.raises(
        SensorError, match=r"not an ONNX or TFLite file, or is damaged; .* \(\.pt\)"
    ):
        camera_model(data, format_)


@pytest.mark.parametrize(
    ("format_", "data", "labels", "reason"),
    [
        ("yolo", yolo(classes=91), ["n"] * 80, r"has 91 classes, but the labels file has 80 names"),
        (
            "yolo",
            GRAPHS["yolo-end2end"](),
            NAMES,
            r'or set format = "yolo-end2end" or "rtdetr-yolo" if',
        ),
        (
            "yolox",
            GRAPHS["yolo5"](),
            NAMES,
            r"yolox has an output of shape \(1, 315, 5 \+ classes\)",
        ),
        ("detr", GRAPHS["rfdetr"](), NAMES, r'set format = "rfdetr"'),
        ("rfdetr", GRAPHS["dfine"](), NAMES, r'set format = "dfine"'),
        ("dfine", GRAPHS["detr"](), NAMES, r"dfine has outputs labels .* and scores"),
        ("yolo", GRAPHS["dfine"](), NAMES, r'set format = "dfine"'),
    ],
)
async def test_model_of_another_format_is_explained(camera_model, format_, data, labels, reason):
    with pytest.raises(SensorError, match=reason) as error:
        await look(camera_model(data, format_, labels=labels), np.zeros((80, 160, 3), np.uint8))
    assert "model.onnx" in str(error.value)


def test_file_of_a_kind_that_its_format_does_not_have_is_explained(camera_model, tmp_path):
    with pytest.raises(SensorError, match=r"set format in .* one of yolo, yolo5"):
        camera_model(yolo(), "ssd")
    with pytest.raises(SensorError, match=r"is a TFLite file; .* one of ssd, yolo, "):
        camera_model(DETECTOR.read_bytes(), "detr")


async def test_weights_beside_the_file_are_found(camera_model, tmp_path):
    import onnx  # noqa: PLC0415 - the helpers import only parts of it

    made = onnx.load_model_from_string(yolo())
    path = tmp_path / "external.onnx"
    onnx.save_model(
        made, path, save_as_external_data=True, size_threshold=0, location="external.data"
    )
    detector = camera_model(b"", "yolo", model=str(path))
    assert len(await look(detector, np.zeros((80, 160, 3), np.uint8))) == len(THINGS)
