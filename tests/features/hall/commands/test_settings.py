"""What `[[command]]` may say, and how its `output` finds a number."""

import math

import numpy as np
import pytest

from flockmq.features.hall.commands.outputs import OutputMismatchError, find_output
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.parts.events import ResultEvent
from tests.features.hall.commands.robots import curve_settings, settings

SPEED = TensorInfo((1, 1), "float32", name="speed")
WHEELS = TensorInfo((1, 2), "float32", name="dense.1")
CLASSES = TensorInfo((1, 2), "float32", name="p", labels=("free", "blocked"))
LABEL = TensorInfo((1,), "str", name="label")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ({"topic": "robots/+/speed"}, r"robots/\+/speed"),
        ({"topic": "flock/v1/home/x"}, "begins with flock/"),
        ({"topic": "local/flockmq/status"}, "begins with local/flockmq/"),
        ({"fallback": math.nan}, "fallback"),
        ({"min": 2, "max": 1}, "min is 2, which is above max, 1"),
        ({"template": '{"v": 1}'}, "needs {value} exactly once"),
        ({"template": "{v: {value}}"}, "template is not JSON"),
        ({"template": f'["{"ä" * 500}", {{value}}]'}, "longer than 900 bytes"),
        ({"requires": ["Camera 1"]}, 'write "device" or "device/sensor"'),
        ({"safe": "low"}, "needs min"),
        ({"safe": "high", "min": 0}, "needs max"),
        ({"safe": "slow"}, "low.*zero"),
        ({"safe": "low", "min": -1}, 'write safe = "zero"'),
        ({"safe": "low", "min": 0, "max": 1.5, "fallback": 2}, "less safe than any result"),
        ({"watched": {"range_m": 3}}, "has no pose"),
        ({"watched": {"range_m": 3, "view_deg": 3.14}}, "view_deg"),
        ({"age_ms": 5}, "age_max_ms"),
    ],
)
def test_wrong_setting_is_refused_with_its_cause(command, reason):
    with pytest.raises(ConfigError, match=reason):
        load(settings("models", **command))


PAUSE = {"topic": "agv/do", "at": 0, "until": 0.3, "on": "stop", "off": "go"}


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ({"curve": [[1, 0]]}, "at least two points"),
        ({"curve": [[4, 1.5], [1, 0]]}, "do not rise"),
        ({"curve": [[1, 0], [4, math.inf]]}, "curve"),
        ({"curve": [[1000, 0], [4000, 1]]}, "metres"),
        ({"output": "speed"}, "remove one"),
        ({"input": "sensor/r1/gap/m"}, "not a value of the floor"),
        ({"input": "floor/map/nearest.person"}, "distance_m"),
        ({"input": "floor/yard/nearest.distance_m"}, "the pose is in map"),
        ({"input": {"nearest": [], "view": 90}}, "view_deg"),
        ({"pause": PAUSE | {"until": 0}}, "`at` must be the safer"),
        ({"pause": PAUSE | {"until": 3}}, "between the command's min and max"),
        ({"pause": PAUSE | {"at": -1}}, "between the command's min and max"),
        ({"pause": PAUSE | {"on": "{count}"}}, "choose from"),
        ({"pause": PAUSE | {"off": '{"at": {timestamp}}'}}, "in quotes"),
        ({"pause": PAUSE | {"topic": "speed"}}, "configured twice"),
        ({"pause": PAUSE | {"state": {"topic": "agv/#"}}}, "state in pause"),
    ],
)
def test_wrong_curve_or_pause_is_refused_with_its_cause(command, reason):
    with pytest.raises(ConfigError, match=reason):
        load(curve_settings(**command))


def test_command_needs_a_model_a_fallback_and_a_topic_of_its_own():
    good = settings("models")
    with pytest.raises(ConfigError, match=r"there is no \[model\]"):
        load({"device": "r1", "command": good["command"]})
    with pytest.raises(ConfigError, match="configured twice"):
        load(good | {"command": good["command"] * 2})
    with pytest.raises(ConfigError, match="fallback"):
        load(good | {"command": [{"topic": "speed"}]})


@pytest.mark.parametrize(
    ("output", "tensors", "flat_position"),
    [
        ("", [SPEED], 0),
        ("", [LABEL, SPEED], 0),
        ("speed.0", [SPEED], 0),
        ("1", [WHEELS], 1),
        ("speed", [WHEELS, SPEED], 2),
        ("p.free", [WHEELS, SPEED, CLASSES], 3),
        ("dense.1.1", [SPEED, WHEELS], 2),
        ("p.blocked", [LABEL, CLASSES], 1),
    ],
)
def test_output_names_one_number(output, tensors, flat_position):
    result = ResultEvent(tensors, np.arange(4, dtype=np.float32), {}, 0, 0)
    assert find_output(output, tensors).read(result) == flat_position


@pytest.mark.parametrize("output", ["", "0", "dense.1", "dense.1.2", "speed.-1", "label", "sped"])
def test_other_output_is_refused_with_those_that_fit(output):
    with pytest.raises(OutputMismatchError) as refused:
        find_output(output, [SPEED, WHEELS, CLASSES, LABEL])
    assert str(refused.value).endswith(
        'these would fit: "speed" of shape [1, 1]; "dense.1.0" to "dense.1.1" of shape [1, 2]; '
        '"p.free" to "p.blocked" of shape [1, 2]'
    )


def test_output_that_is_shorter_than_declared_is_no_number_rather_than_its_padding():
    result = ResultEvent([WHEELS], np.float32([7, 0]), {"dense.1": np.float32([7])}, 0, 0)
    assert math.isnan(find_output("1", [WHEELS]).read(result))
