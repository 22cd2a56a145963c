"""YOLOs as Ultralytics exports them to TFLite: float or int8, with normalised boxes, and compiled for an Edge TPU."""

import io
import json
import zipfile
from functools import partial

import numpy as np
import pytest
from ai_edge_litert import schema_py_generated as schema

from flockmq.features.cameras.detection import shared_worker
from flockmq.features.cameras.detection.class_names import own_labels
from flockmq.features.cameras.detection.detector import Detector
from flockmq.features.cameras.detection.letterbox import GREY
from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.options import Options
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.stated_classes import stated_classes
from tests.features.cameras import detection_graphs as graphs
from tests.features.cameras.detection_graphs import HEIGHT, THINGS, WIDTH
from tests.support.program import output_of
from tests.support.waiting import until
from tools.tflite_builder import Builder

NAMES = {0: "person", 1: "car", 2: "dog"}
METADATA = json.dumps({"task": "detect", "names": NAMES})
RED = np.full((80, 160, 3), (255, 0, 0), np.uint8)
MEAN_RED = (80 + 16 * GREY / 255) / HEIGHT
"""The mean of the input's red channel, if `RED` was padded and normalised as a YOLO expects."""
SIDES = np.float32((WIDTH, HEIGHT, WIDTH, HEIGHT))


def normalised_output(format_):
    """Return the output of a format for the known objects, with boxes as fractions."""
    if format_ == "yolo":
        values = graphs.yolo_values()
        values[0, :4] /= SIDES[:, None]
        return values
    kinds = [(thing.score, thing.kind) for thing in THINGS]
    values = np.float32([np.hstack((graphs.corners("centred"), kinds))])
    if format_ == "yolo5":
        values = graphs.yolo5_values()
    values[0, :, :4] /= SIDES
    return values


def yolo_file(format_="yolo", *, int8=False, colours_first=False, compiled=False):
    """Return a file that finds the known objects only if its input is right. The fake Edge TPU doubles the input."""
    build, operators, values = Builder(), schema.BuiltinOperator, normalised_output(format_)

    def step(code, inputs, shape, dtype=np.float32, quantised=None, **more):
        result = build.tensor(f"tensor_{len(build.tensors)}", shape, dtype, quantised=quantised)
        build.operator(code, inputs, [result], **more)
        return result

    def constant(data):
        return build.tensor("constant", data.shape, data.dtype, data=data)

    takes = (1, 3, HEIGHT, WIDTH) if colours_first else (1, HEIGHT, WIDTH, 3)
    if int8:
        images = build.tensor("images", takes, np.int8, quantised=(1 / 255, -128))
        x = step(operators.DEQUANTIZE, [images], takes, version=2)
    else:
        images = x = build.tensor("images", takes, np.float32)
    if compiled:
        x = step(operators.CUSTOM, [x], takes, custom="edgetpu-custom-op")
    x = step(operators.MEAN, [x, constant(np.int32((2, 3) if colours_first else (1, 2)))], (1, 3))
    weights = np.float32(np.outer(values, (1, 0, 0)) / MEAN_RED / (2 if compiled else 1))
    x = step(operators.FULLY_CONNECTED, [x, constant(weights), -1], (1, values.size))
    x = step(operators.RESHAPE, [x, constant(np.int32(values.shape))], values.shape)
    if int8:
        x = step(operators.QUANTIZE, [x], values.shape, np.int8, (1 / 250, -128))
    return with_metadata(build.finish([images], [x]), METADATA)


def with_metadata(model, text):
    file = io.BytesIO(model)
    with zipfile.ZipFile(file, "a", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("metadata.json", text)
    return file.getvalue()


@pytest.fixture
def detector_for(tmp_path):
    def make(data, format_="yolo", **more):
        (tmp_path / "yolo.tflite").write_bytes(data)
        return Detector(
            Options(source=0, model=str(tmp_path / "yolo.tflite"), format=format_, **more)
        )

    return make


async def check_known_objects(detector, kind=Kind.TFLITE):
    try:
        assert await detector.start() == (HEIGHT, WIDTH)
        await until(
            lambda: "no Edge TPU" not in detector.source.runs_on(), "the Edge TPU, if one is wanted"
        )
        _, result = await detector.infer_filled(partial(detector.model.fill, RED))
    finally:
        await detector.stop()
    found = detector.model.read(result.outputs, Frame(RED, 0, aspect=2.0), 0.5)
    assert result.model.kind is kind
    assert [each.kind for each in found] == [NAMES[thing.kind] for thing in THINGS]
    boxes = np.array([thing.box for thing in THINGS])[:, [1, 0, 3, 2]]
    np.testing.assert_allclose([each.box for each in found], boxes, atol=0.01)


@pytest.mark.parametrize(
    ("format_", "export"),
    [
        ("yolo", {}),
        ("yolo", {"int8": True}),
        ("yolo", {"colours_first": True}),
        ("yolo5", {"int8": True}),
        ("yolo-end2end", {}),
    ],
)
async def test_known_objects_are_found_under_the_names_in_the_file(detector_for, format_, export):
    await check_known_objects(detector_for(yolo_file(format_, **export), format_))


@pytest.mark.slow
async def test_compiled_int8_file_runs_beside_a_float_file(
    detector_for, tpu, tmp_path, monkeypatch
):
    monkeypatch.setattr(
        shared_worker, "EdgeTpuPreference", partial(EdgeTpuPreference, library=tpu.library)
    )
    compiled = tmp_path / "yolo_edgetpu.tflite"
    compiled.write_bytes(yolo_file(int8=True, compiled=True))
    await check_known_objects(detector_for(yolo_file(), edge_tpu_model=str(compiled)), Kind.EDGETPU)


@pytest.mark.parametrize(
    ("export", "options", "remedy"),
    [
        ({}, {"format_": "ssd"}, 'for a YOLO set format = "yolo"'),
        ({}, {"size": (320, 320)}, r"expects images of \[160, 96\]; remove size"),
        ({"compiled": True}, {}, "a Coral's file in edge_tpu_model"),
    ],
)
async def test_wrong_option_is_explained(detector_for, export, options, remedy):
    with pytest.raises(SensorError, match=remedy):
        await detector_for(yolo_file(**export), **options).check()


@pytest.mark.parametrize(
    ("text", "names"),
    [
        (repr({"names": NAMES}), NAMES),
        ("person\ncar", None),
        ("[]", None),
        ("{'names': f()}", None),
    ],
)
def test_names_of_earlier_exports_are_read_and_other_documents_ignored(text, names):
    labels = own_labels(stated_classes(with_metadata(b"\0\0\0\0TFL3", text)))
    assert (labels and labels.names) == names


@pytest.mark.slow
def test_both_files_are_packed_with_format_and_names(tmp_path):
    files = {
        "yolo.tflite": yolo_file(int8=True),
        "yolo_edgetpu.tflite": yolo_file(int8=True, compiled=True),
    }
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    described = ("--name", "objects", "--version", 1, "--task", "detect", "--format", "yolo")
    output_of("model", "pack", *files, *described, "-o", "out", cwd=tmp_path)
    assert '"dog"' in (tmp_path / "out/package.json").read_text()
