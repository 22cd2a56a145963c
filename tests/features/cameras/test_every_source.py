"""The same scene gives the same results through every kind of source, also where they need the whole frame.

The scene has a red thing with stripes, which are too fine for the input of the detector or of a student.
"""

import http.server
import threading
from contextlib import ExitStack

import numpy as np
import pytest
from onnx.helper import make_node

from flockmq.features.cameras.capture import scaling
from flockmq.features.cameras.capture.source import SourceKind, source_of
from tests.agent.inference.model_kinds import FLOAT, build
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras import picamera2_stand_in
from tests.features.cameras.scripted import DETECTOR, film
from tests.features.offloading.classifiers import asking, camera_and_gateway
from tests.features.offloading.fleet import PATIENT_MS

cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
RtspCamera = pytest.importorskip("tests.features.cameras.rtsp_camera").RtspCamera

pytestmark = pytest.mark.slow

SIDE = 192
SCENE = np.zeros((SIDE, SIDE, 3), np.uint8)
SCENE[48:96, 48:96] = (180, 0, 0)
SCENE[48:96:3, 48:96] = (240, 60, 60)
MEAN, SPREAD = 200, 60
"""Of the thing's red."""
SOURCES = ("file", "usb", "picamera", "rtsp", "mjpeg", "snapshot")
JPEG = cv2.imencode(".jpg", SCENE[..., ::-1], [cv2.IMWRITE_JPEG_QUALITY, 100])[1].tobytes()


class HttpCamera(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        if self.path == "/snapshot":
            self.send_header("Content-Type", "image/jpeg")
            body = JPEG
        else:
            self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
            head = f"--frame\r\nContent-Type: image/jpeg\r\nContent-Length: {len(JPEG)}\r\n\r\n"
            body = 3 * (head.encode() + JPEG + b"\r\n")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def workbench(tmp_path, call):
    return Workbench(tmp_path, call)


@pytest.fixture
def sources(tmp_path, bench, monkeypatch):
    """Yield the `source` of each kind of camera. The USB camera's driver plays the file."""
    path, capture = str(tmp_path / "scene.avi"), cv2.VideoCapture
    film(path, [SCENE] * 5)
    monkeypatch.setattr(
        cv2, "VideoCapture", lambda *how: capture(*((path,) if cv2.CAP_V4L2 in how else how))
    )
    monkeypatch.setattr(picamera2_stand_in, "SENSOR", (2 * SIDE, 2 * SIDE))
    bench.cameras[0], bench.period_s = SCENE, 0.02
    with ExitStack() as stack:
        rtsp = stack.enter_context(RtspCamera(lambda _: SCENE[..., ::-1].copy(), 20))
        server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), HttpCamera))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        stack.callback(server.shutdown)
        web = f"http://127.0.0.1:{server.server_port}"
        found = path, "/dev/video250", "picamera", rtsp.address, f"{web}/mjpeg", f"{web}/snapshot"
        assert {source_of(each).kind for each in found} == set(SourceKind)
        yield dict(zip(SOURCES, found, strict=True))


def measuring(side):
    """Return a model whose scores are the mean and the spread of red in its input."""
    nodes = [
        make_node("Gather", ["input", "first"], ["red"], axis=1),
        *(
            make_node(f"Reduce{name}", ["red"], [name], axes=[2, 3], keepdims=0)
            for name in ("Mean", "Max", "Min")
        ),
        make_node("Sub", ["Max", "Min"], ["spread"]),
        make_node("Concat", ["Mean", "spread"], ["scores"], axis=1),
    ]
    ends = [("input", FLOAT, [1, 3, side, side])], [("scores", FLOAT, [1, 2])]
    return build(nodes, *ends, [("first", np.array([0]))])


async def first_scores(device, is_wanted):
    while not is_wanted(result := (await device.results(1))[0]):
        pass
    return result["outputs"]["scores"][0]


@pytest.mark.long_cases
@pytest.mark.parametrize("name", SOURCES)
async def test_classifier_gets_an_object_from_the_whole_frame(workbench, sources, name):
    tables = (
        f'{MODEL}inputs.input = {{ objects = "door", crop = 0.5 }}\n'
        f'[[sensor]]\nname = "door"\nsource = "{sources[name]}"\nmodel = "{DETECTOR}"\nframes_min = 1\n'
    )
    async with workbench.device(tables) as pi:
        await pi.publish(workbench.version(measuring(32), "--deviation 1"))
        scores = await first_scores(pi, lambda result: "object" in result)
    assert scores == pytest.approx([MEAN, SPREAD], abs=10)


@pytest.mark.long_cases
@pytest.mark.parametrize("name", [*SOURCES, "picamera without OpenCV"])
async def test_teacher_gets_its_picture_from_the_whole_frame(workbench, sources, name, monkeypatch):
    monkeypatch.setattr(scaling, "_has_opencv", lambda: name in SOURCES)
    packing = "--deviation 1", ["mean", "spread"]
    teacher = workbench.version(measuring(24), f"--name large {packing[0]}", packing[1])
    student = workbench.version(measuring(4), *packing)
    source = f'camera = "{sources[name.split()[0]]}", crop = [0.3125, 0.3125, 0.4375, 0.4375]'
    tables = f"{MODEL}deadline_ms = {PATIENT_MS}\ninputs.input = {{ {source} }}\n"
    tables += asking('teacher = "large"\nteacher_share = 1')
    async with camera_and_gateway(workbench, tables, [teacher], student) as (camera, _):
        scores = await first_scores(camera, lambda result: result.get("by") == "gateway")
    assert scores == pytest.approx([MEAN, SPREAD], abs=10)
