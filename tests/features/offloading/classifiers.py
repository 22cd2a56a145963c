"""Classifiers of pictures whose scores follow from the mean colour, and a camera that asks a gateway."""

from contextlib import asynccontextmanager

import numpy as np
import pytest
from onnx.helper import make_node

from tests.agent.inference.model_kinds import FLOAT, build
from tests.features.offloading.fleet import PATIENT_MS, offered
from tests.support.waiting import until

TOPIC = "local/door/snapshot"
COLOURS = {"red": (200, 40, 40), "green": (40, 200, 40), "blue": (40, 40, 200)}
SIGNED = "--mean 127.5 --deviation 127.5"
CAMERA = (
    f'[model]\nname = "m"\ndeadline_ms = {PATIENT_MS}\ninputs.input = {{ pictures = "{TOPIC}" }}\n'
)


def classifier(side, channels, sign=1):
    """Return a model whose scores are the means of these colour channels of its input."""
    nodes = [
        make_node("ReduceMean", ["input"], ["colour"], axes=[2, 3], keepdims=0),
        make_node("MatMul", ["colour", "w"], ["scores"]),
    ]
    ends = [("input", FLOAT, [1, 3, side, side])], [("scores", FLOAT, [1, len(channels)])]
    return build(nodes, *ends, [("w", sign * np.eye(3, dtype=np.float32)[:, channels])])


def student(workbench):
    """Pack the camera's own model, which is always wrong."""
    return workbench.version(classifier(16, [0, 1, 2], -1), SIGNED, list(COLOURS))


def teacher(workbench, labels=("Blue", "red", "green"), options="--deviation 255"):
    """Pack a model with another size, scaling and order of classes than the student."""
    return workbench.version(classifier(96, [2, 0, 1]), f"--name large {options}", labels)


def photo(colour):
    cv2 = pytest.importorskip("cv2")
    return cv2.imencode(".png", np.full((120, 160, 3), COLOURS[colour][::-1], np.uint8))[
        1
    ].tobytes()


async def classify(camera, colour):
    await camera.device.node.publish(TOPIC, photo(colour))
    return (await camera.results(1))[0]


def asking(keys):
    return f"[ask]\ndeadline_ms = {PATIENT_MS}\n{keys}\n"


@asynccontextmanager
async def camera_and_gateway(workbench, tables, shared, *others):
    """Start a camera with more tables, and a gateway that shares some versions. Publish these, and `others`."""
    names = [each.name for each in shared]
    async with (
        workbench.device(f"[share]\nmodels = {names}\n", "gateway") as gateway,
        workbench.device(tables, "camera", gateway) as camera,
    ):
        for draft in (*shared, *others):
            await workbench.upload(draft, gateway)
        for name in names:
            await offered(camera.device, name, "gateway")
        await until(
            lambda: camera.device._inference.own_model.versions.in_use, "the camera's model"
        )
        yield camera, gateway
