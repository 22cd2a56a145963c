"""How two packages are compared, how classes are matched, and when a helper's misses become a problem."""

import numpy as np
import pytest

from flockmq.features.offloading.other_models.comparison import (
    describe_assumption,
    describe_gate_mismatch,
    describe_input_mismatch,
)
from flockmq.features.offloading.scheduling.missed_answers import (
    RECENT_S,
    Miss,
    MissedAnswers,
)
from flockmq.features.offloading.wire.model_interface import ModelInterface
from flockmq_agent.engine.model_options import Classes
from flockmq_agent.models.class_mapping import class_mapping
from flockmq_agent.models.manifest import Tensor


def classes(names):
    return Classes.of(0, names.split(","))


@pytest.mark.parametrize(
    ("own", "other", "scores", "output", "further", "best"),
    [
        ("a,b", "b,a", [1, 3], [3, 1], {}, 0),
        ("background,Sea Lion", "sea_lion", [2], [0, 2], {}, 1),
        ("crane,a,crane", "crane,crane,a", [1, 3, 2], [1, 2, 3], {}, 2),
        ("a,b", "a,c,c", [1, 3, 2], [1, 0], {"c": 3}, None),
        ("a,b,c", "c,a", [-5, -2], [-2, -5, -5], {}, 0),
        ("a,b", "b,a", [[1, 2], [3, 6]], [4, 2], {}, 0),
    ],
    ids=["order", "spelling", "a name twice", "further", "logits", "frames"],
)
def test_classes_are_matched_by_name(own, other, scores, output, further, best):
    mapping = class_mapping(classes(own), classes(other))
    mapped = mapping.apply(np.float32(scores), (1, len(output)))
    assert (mapped.output.tolist(), mapped.further, mapped.best) == ([output], further, best)


def interface(pixels=None, dtype="float32", scale=0.0, zero_point=0, names=None):
    taken = Tensor(name="x", shape=(1, 8, 8, 3), dtype=dtype, scale=scale, zero_point=zero_point)
    given = Tensor(name="y", shape=(1, 2), dtype="float32")
    return ModelInterface("1", taken, given, pixels, names and classes(names))


@pytest.mark.parametrize(
    ("other", "mismatch"),
    [
        (interface(((128,), (128,))), ""),
        (interface(None, "uint8", 1 / 128, 128), ""),
        (interface(), ""),
        (interface(((0,), (1,))), "it takes pixels from 0 to 255, but this device's model takes them from -1 to 1"),
        (interface(None, "uint8", 1 / 255),
         "it takes pixels from 0 to 1, but this device's model takes them from -1 to 1"),
    ],
)  # fmt: skip
def test_scalings_of_an_input_from_a_program_are_compared(other, mismatch):
    own = interface(((127.5,), (127.5,)))
    assert describe_input_mismatch(own, other, is_picture=False) == mismatch


def test_quantisation_matters_only_for_pixels():
    one, other = interface(None, "uint8", 1 / 128, 128), interface(None, "uint8", 1 / 255)
    assert describe_input_mismatch(one, other, is_picture=True)
    assert not describe_input_mismatch(one, other, is_picture=False)


def test_unknown_scaling_is_noted_also_if_the_own_model_takes_bytes():
    own = interface(None, "uint8", 1 / 128, 128)
    assert "--mean" in describe_assumption(own, interface(), is_picture=True)
    assert not describe_assumption(own, interface(), is_picture=False)


def test_gate_has_a_weight_for_each_expert_in_their_order():
    assert not describe_gate_mismatch(interface(names="a,b"), ["a", "b"])
    assert not describe_gate_mismatch(interface(names="birds,insects"), ["a", "b"])
    assert "in that order" in describe_gate_mismatch(interface(names="b,a"), ["a", "b"])
    assert "2 weights" in describe_gate_mismatch(interface(), ["a", "b", "c"])


def test_only_recent_consecutive_misses_of_the_running_version_are_a_problem():
    misses, miss = MissedAnswers(), Miss("gateway", "large", "1", "slow", 0.0)
    for _ in range(9):
        for _ in range(4):
            misses.add(miss)
        assert not misses.lasting(1.0, lambda *_: "1")
        misses.clear("gateway", "large")
    for _ in range(5):
        misses.add(miss)
    assert [each.reason for each in misses.lasting(1.0, lambda *_: "1")] == ["slow"]
    assert not misses.lasting(1.0, lambda *_: "2")
    assert not misses.lasting(RECENT_S, lambda *_: "1")
