"""An input of a few numbers takes a shortcut, which must agree with the conversion of arrays."""

import math
from itertools import product

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import array_for

NOT_FINITE = (math.nan, math.inf, -math.inf, 3.5e38, -1e300)


def outcome(values, tensor):
    try:
        array = array_for(values, tensor)
    except InputRefused as refusal:
        return refusal.reason
    return array.dtype, array.shape, array.tobytes()


@pytest.mark.parametrize(
    ("dtype", "scale"), [("float32", 0), ("int8", 0.1), ("float64", 0), ("int32", 0), ("str", 0)]
)
def test_list_of_one_value_is_converted_like_an_array(dtype, scale):
    values = (0.1, -0.0, 1e-60, 3.4e38, 7, True, "7", *NOT_FINITE)
    for value, shape in product(values, [(), (1,), (1, 1), (1, 2)]):
        tensor = TensorInfo(shape, dtype, name="x", scale=scale)
        assert outcome([value], tensor) == outcome(np.array([value]), tensor), (value, shape)


@pytest.mark.parametrize("open_sides", [(), (0,), (0, 1)])
def test_list_of_a_few_values_is_converted_like_an_array(open_sides):
    for value, shape in product((0.1, 3e38, 7, *NOT_FINITE), [(1, 4), (2, 2), (1, 2), (1, 5)]):
        tensor, values = TensorInfo(shape, "float32", name="x", open=open_sides), [1.5, value] * 2
        assert outcome(values, tensor) == outcome(np.array(values), tensor), (value, shape)


@pytest.mark.parametrize("value", NOT_FINITE)
def test_single_value_must_be_finite_as_float32(value):
    with pytest.raises(InputRefused, match="NaN or infinity"):
        array_for([value], TensorInfo((1, 1), "float32", name="x"))
