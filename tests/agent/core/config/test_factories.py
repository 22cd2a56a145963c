"""Users' own sensors and features: how they are found, and how their errors are explained."""

import sys

import pytest

from flockmq_agent.contract.errors import AgentError, ConfigError, SensorError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.features import Features
from flockmq_agent.core.interfaces.sensor import Sensor


def test_module_beside_device_toml_is_found(tmp_path):
    (tmp_path / "my_lot_sensor.py").write_text(
        "class Lot:\n"
        "    ttl_ms = 1\n"
        "    def __init__(self, *given):\n        self.given = given\n"
        "    def observations(self): ...\n"
    )
    (tmp_path / "device.toml").write_text('device = "a"')
    load(tmp_path / "device.toml")
    assert call_factory("my_lot_sensor:Lot", "a", {}, Sensor).given == ("a", {})
    del sys.modules["my_lot_sensor"]


@pytest.mark.parametrize(
    ("factory", "reason"),
    [
        ("no_such_module_at_all:make", "put the module beside device.toml"),
        ("my_sensor.py:make", "is a file name; specify the module: my_sensor:make"),
        ("./sensors/gas.py:make", "specify the module: sensors.gas:make"),
        ("flockmq.features.junctions.sensor:mak", "has no callable mak"),
        ("flockmq.features.junctions.sensor:APPROACHES", "has no callable"),
    ],
)
def test_missing_factory_is_explained(factory, reason):
    with pytest.raises(ConfigError, match=reason):
        call_factory(factory, "a", {}, Sensor)


@pytest.mark.parametrize(
    ("factory", "form", "reason"),
    [
        (
            "flockmq_agent.apps.traffic.sensor",
            Sensor,
            'unknown key "juntion"; did you mean "junction"?',
        ),
        (
            "flockmq_agent.sensors.camera.sensor",
            Sensor,
            'unknown key "juntion"; known keys: source, ',
        ),
        ("flockmq.examples.gas_detector", Sensor, "unexpected keyword argument 'juntion'"),
        ("flockmq.examples.parking_sensor", Sensor, "unexpected keyword argument 'juntion'"),
        ("flockmq.examples.robot", Sensor, "unexpected keyword argument 'juntion'"),
        ("flockmq.examples.occupancy_features", Features, "juntion"),
    ],
)
def test_mistyped_option_is_named(factory, form, reason):
    with pytest.raises(AgentError) as told:
        call_factory(f"{factory}:make", "j-1-1", {"juntion": "j-1-1"}, form)
    assert reason in str(told.value)


@pytest.mark.parametrize("factory", ["gas_detector", "parking_sensor", "robot"])
@pytest.mark.parametrize("period_s", [0, -1, float("nan"), float("inf")])
def test_examples_refuse_periods_that_never_end_or_begin(factory, period_s):
    with pytest.raises(AgentError, match="period_s") as told:
        call_factory(f"flockmq.examples.{factory}:make", "a", {"period_s": period_s}, Sensor)
    assert "correct its options in device.toml" in str(told.value)


def test_module_with_an_error_is_explained_in_one_line(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "my_broken_sensor.py").write_text("def (\n")
    with pytest.raises(
        ConfigError, match="my_broken_sensor cannot be imported: SyntaxError"
    ) as caught:
        call_factory("my_broken_sensor:make", "a", {}, Sensor)
    assert "\n" not in str(caught.value)


def test_failing_factory_is_explained_in_one_line(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "my_failing_sensor.py").write_text(
        "from flockmq_agent.contract.errors import SensorError\n"
        "def make(device, options):\n"
        "    if not options:\n"
        "        raise SensorError('no lamp')\n"
        "    return options['period_s']\n"
    )
    with pytest.raises(
        ConfigError,
        match=r"my_failing_sensor:make: it raised KeyError: 'period_s'; correct its options",
    ):
        call_factory("my_failing_sensor:make", "a", {"perod_s": 1}, Sensor)
    with pytest.raises(SensorError, match=r"^no lamp$"):
        call_factory("my_failing_sensor:make", "a", {}, Sensor)


@pytest.mark.parametrize(
    ("form", "reason"),
    [
        (
            Sensor,
            "returned NoneType, without ttl_ms, observations; return an object like flockmq_agent",
        ),
        (
            Features,
            "without horizon_s, note, fill, state_age_ns; return an object like flockmq_agent.core.interfaces",
        ),
    ],
)
def test_wrong_result_of_a_factory_is_explained_in_one_line(tmp_path, monkeypatch, form, reason):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "my_forgetful_factory.py").write_text("def make(device, options):\n    device\n")
    with pytest.raises(ConfigError, match=reason):
        call_factory("my_forgetful_factory:make", "a", {}, form)
