"""Loads the tiny dense model into an inference client, and checks what it computes."""

import numpy as np

from tests.agent.engine import tiny_models

X = tiny_models.features(1.0, -2.0, 3.0, 0.5)
DENSE = tiny_models.read("dense")
OTHER = tiny_models.read("dense_other")


async def load(client, model=DENSE):
    """Load a model, and return what the client says about it."""
    return await client.load(model, tiny_models.sha256(model))


async def answers(client):
    """Check that the client infers with `DENSE`."""
    np.testing.assert_allclose((await client.infer(X)).output, tiny_models.dense(X), rtol=1e-6)
