"""Names of a model's inputs and outputs, by which settings and programs tell them apart."""

import pytest

from flockmq_agent.core.interfaces.backend import distinct_names


@pytest.mark.parametrize(
    ("names", "distinct"),
    [
        (["a", "b"], ["a", "b"]),
        ([""], ["input"]),
        (["a", "a"], ["a", "input_2"]),
        (["x" * 200, "b"], ["input_1", "b"]),
        (["input_2", ""], ["input_2", "input_3"]),
        (["", "input_1"], ["input_2", "input_1"]),
    ],
)
def test_each_tensor_has_a_name_of_its_own(names, distinct):
    assert distinct_names(names, "input") == distinct
