"""`flockmq doctor` checks what device.toml loads from elsewhere: plugins of the broker, and a camera's own model."""

import pytest

from flockmq.cli.commands.doctor.device_toml import check_device_toml
from tests.agent.engine.onnx_models import regressor
from tests.support.program import device_toml

PLUGINS = "tests.broker.server.clients.example_plugins"


def finding(tmp_path, text, about):
    (found,) = (
        each for each in check_device_toml(device_toml(tmp_path, text)) if about in each.what
    )
    return found


@pytest.mark.parametrize(("plugin", "state"), [("Secrets", "ok"), ("Nothing", "missing")])
def test_plugin_is_loaded(tmp_path, plugin, state):
    found = finding(tmp_path, f'[broker.plugins."{PLUGINS}.{plugin}"]', f"{PLUGINS}.{plugin}")
    assert found.state == state


def test_fallback_model_of_a_camera_that_offloads_is_loaded(tmp_path):
    pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    (tmp_path / "regressor.onnx").write_bytes(regressor((1, 4)))
    (tmp_path / "door.avi").touch()
    (tmp_path / "names.txt").write_text("person")
    camera = f"""
        [[sensor]]
        name = "door"
        factory = "flockmq_agent.sensors.camera.sensor:make"
        [sensor.options]
        source = "{tmp_path}/door.avi"
        detector = "objects"
        model = "{tmp_path}/regressor.onnx"
        labels = "{tmp_path}/names.txt"
        format = "yolo-end2end"
        [ask]
    """
    assert finding(tmp_path, camera, "regressor.onnx").state == "missing"
