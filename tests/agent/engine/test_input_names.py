"""A message about a wrong input gives the right name as the user must write it in device.toml."""

import tomllib

import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.tensors.named_arrays import describe_name_mismatch


@pytest.mark.parametrize("name", ["input", "map/TensorArrayStack", "image:0", "input.1", "größe"])
def test_suggested_name_is_a_key_of_toml(name):
    inputs = [TensorInfo((1,), "float32", name=name)]
    suggested = describe_name_mismatch({"wrong": 0}, inputs).partition("; write ")[2]
    missing = describe_name_mismatch({}, inputs).partition(" is missing")[0]
    for key in f"inputs.{suggested}", missing:
        assert tomllib.loads(f"{key} = 0") == {"inputs": {name: 0}}
