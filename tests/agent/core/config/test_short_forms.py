"""`[sensor]` and `[model]` without a factory mean the same as with one."""

import pytest

from flockmq_agent.contract.errors import ConfigError, SensorError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.sensor import Sensor

CAMERA = 'factory = "flockmq_agent.sensors.camera.sensor:make"\n'
READINGS = 'readings = [{ topic = "a/+", name = "{1}" }]\n'
INPUTS = 'inputs = { x = ["sensor/a/b/c"] }\n'


def loaded(tmp_path, text):
    path = tmp_path / "device.toml"
    path.write_text(f'device = "a"\n{text}')
    return load(path)


@pytest.mark.parametrize(
    ("short", "long"),
    [
        (
            '[sensor]\nsource = 0\nmodel = "m.onnx"\n[sensor.zones]\ntill = [[0, 0], [1, 0], [1, 1]]',
            f'[sensor]\n{CAMERA}[sensor.options]\nsource = 0\nmodel = "m.onnx"\nzones.till = [[0, 0], [1, 0], [1, 1]]',
        ),
        (
            f'[sensor]\n{CAMERA}pictures = "fleet"\noptions = {{ source = 0 }}',
            f'[sensor]\n{CAMERA}options = {{ source = 0, pictures = "fleet" }}',
        ),
        (
            f'[[sensor]]\nname = "air"\n{READINGS}',
            f'[[sensor]]\nname = "air"\nfactory = "flockmq_agent.sensors.mqtt.sensor:make"\noptions.{READINGS}',
        ),
        (
            f'[model]\nname = "m"\nthreads = 2\n{INPUTS}',
            (
                '[model]\nname = "m"\nthreads = 2\n'
                f'features = "flockmq_agent.inference.local.field_inputs:make"\noptions.{INPUTS}'
            ),
        ),
    ],
)
def test_short_form_equals_the_long_one(tmp_path, short, long):
    assert loaded(tmp_path, short) == loaded(tmp_path, long)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (f"[sensor]\nsource = 0\n{READINGS}", r"source and readings; write a \[\[sensor\]\] for each"),
        ('[sensor]\nfactory = "mine:make"\nsource = 0', r"below \[sensor.options\]"),
        (f'[model]\nname = "m"\nfeatures = "mine:make"\n{INPUTS}', 'remove "features"'),
        ("[sensor]\nsource = 0\noptions = { source = 1 }", "and in its options; remove one"),
        ("[sensor]\nsource = 0\noptions = 1", '"options" in .sensor. must be a table'),
        ('[[sensor]]\nname = "a"\nsorce = 0', 'did you mean "source"'),
        ('[sensor]\nmodel = "m.onnx"', "known keys: .*source, readings"),
        ('[model]\nname = "m"\ninput = {}', 'did you mean "inputs"'),
        (f'[model]\nname = "m"\nthread = 2\n{INPUTS}', 'did you mean "threads"'),
        (f"[model]\n{INPUTS}", '"name" is missing'),
    ],
)  # fmt: skip
def test_mistakes_are_named(tmp_path, text, said):
    with pytest.raises(ConfigError, match=said):
        loaded(tmp_path, text)


def test_unknown_key_of_a_short_sensor_is_refused_by_its_factory(tmp_path):
    (sensor,) = loaded(tmp_path, f"[sensor]\n{READINGS}port = 1").sensors
    with pytest.raises(SensorError, match='unknown key "port"'):
        call_factory(sensor.factory, "a", sensor.options, Sensor)
