"""Runs models on inputs with names, for tests."""

import asyncio

from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.model_kinds import Kind
from tests.agent.engine import tiny_models
from tests.support.waiting import DEADLINE_S

__all__ = ["infer", "run"]


def run(scenario, model, kind=Kind.ONNX, **settings):
    """Run a scenario with a client that has loaded a model."""

    async def main():
        async with InferenceClient(**settings) as client, asyncio.timeout(DEADLINE_S):
            info = await client.load(model, tiny_models.sha256(model), kind)
            return await scenario(client, info)

    return asyncio.run(main())


async def infer(client, **inputs):
    _, result = await client.infer_named(lambda into: into.update(inputs))
    return result
