"""TFLite models with inputs by name, also with tflite-runtime."""

import numpy as np
import pytest

from flockmq_agent.engine.model_kinds import Kind
from tests.agent.engine import tiny_models
from tests.agent.engine.named_inputs import infer, run


def test_tflite_models_have_several_inputs_and_any_numbers():
    a, b = tiny_models.features(1, 2, 3, 4), tiny_models.features(0.5, 0, -1, 9)

    async def add(client, _):
        assert (await infer(client, a=a, b=b)).outputs["y"].tolist() == (a + b).tolist()

    async def double(client, _):
        output = (await infer(client, x=[[1, 2, 3, 4]])).outputs["y"]
        assert output.dtype == np.int32
        assert output.tolist() == [[2, 4, 6, 8]]

    run(add, tiny_models.read("sum_of_two"), Kind.TFLITE)
    run(double, tiny_models.read("integers"), Kind.TFLITE)


@pytest.mark.parametrize("name", ["dense", "dense_int8"])
def test_plain_model_gives_the_same_with_and_without_names(name):
    x = tiny_models.features(1.0, -2.0, 3.0, 0.5)

    async def scenario(client, _):
        named, unnamed = await infer(client, x=x), await client.infer(x)
        np.testing.assert_array_equal(named.outputs["y"], unnamed.output)
        np.testing.assert_array_equal(named.output, unnamed.outputs["y"])

    run(scenario, tiny_models.read(name), Kind.TFLITE)
