"""Callers see the same inputs and outputs on the CPU and on an Edge TPU, although the compiler changes the file."""

import numpy as np
import pytest

from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.versions import ModelFile
from tests.agent.engine import tiny_models
from tests.support.waiting import until

schema = pytest.importorskip("ai_edge_litert.schema_py_generated")

from tools.tflite_builder import Builder, packed  # noqa: E402 - it needs the schema

SIGNATURE = {
    "serving_default_a:0": "a",
    "serving_default_b:0": "b",
    "StatefulPartitionedCall:0": "twice_a",
    "StatefulPartitionedCall:1": "twice_b",
}
ROW = np.float32([[1, 2, 3, 4]])


def keras_file(count, *, compiled):
    """Return a model that doubles each input. The compiled file has no signature, no batches, and another order."""
    build, names = Builder(), list(SIGNATURE)
    inputs, outputs = (
        [build.tensor(name, (1, 4), np.float32) for name in each[:count]]
        for each in (names[:2], names[2:])
    )
    for x, y in zip(inputs, outputs, strict=True):
        if compiled and x == inputs[0]:
            build.operator(schema.BuiltinOperator.CUSTOM, [x], [y], custom="edgetpu-custom-op")
        else:
            options = (schema.BuiltinOptions.AddOptions, schema.AddOptionsT())
            build.operator(schema.BuiltinOperator.ADD, [x, x], [y], options=options)
    model = build.model(inputs[::-1], outputs[::-1]) if compiled else build.model(inputs, outputs)
    if not compiled:
        for tensor in build.tensors:
            tensor.shapeSignature = [-1, 4]
        maps = (
            [schema.TensorMapT(SIGNATURE[build.tensors[at].name], at) for at in each]
            for each in (inputs, outputs)
        )
        model.signatureDefs = [schema.SignatureDefT(*maps, "serving_default")]
    data = packed(model)
    return ModelFile(data, tiny_models.sha256(data))


async def use_on_tpu(client, count):
    files = {
        kind: keras_file(count, compiled=kind is Kind.EDGETPU)
        for kind in (Kind.TFLITE, Kind.EDGETPU)
    }
    version = await client.prepare(files)
    client.use(version)
    await until(lambda: client.reason == "", "the Edge TPU")
    return version.info


@pytest.mark.slow
async def test_plain_model_keeps_the_names_of_its_signature(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await use_on_tpu(client, 1)
        _, named = await client.infer_named(lambda into: into.update(a=ROW))
        _, filled = await client.infer_filled(lambda into: np.copyto(into, ROW))
    for result in (named, filled):
        assert result.model.kind is Kind.EDGETPU
        np.testing.assert_array_equal(result.outputs["twice_a"], 2 * ROW)


@pytest.mark.slow
async def test_tensors_in_another_order_are_matched_by_their_names_in_the_graph(tpu):
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        on_cpu = await use_on_tpu(client, 2)
        _, named = await client.infer_named(lambda into: into.update(a=ROW, b=-ROW))
        _, filled = await client.infer_filled(lambda into: np.copyto(into, np.append(ROW, -ROW)))
    for result in (named, filled):
        assert result.model.kind is Kind.EDGETPU
        assert (result.model.inputs, result.model.outputs) == (on_cpu.inputs, on_cpu.outputs)
        np.testing.assert_array_equal(result.outputs["twice_b"], -2 * ROW)
        np.testing.assert_array_equal(result.output, 2 * np.append(ROW, -ROW))


async def test_batch_runs_on_the_processor_and_the_edge_tpu_stays_in_use(tpu):
    batch = np.concatenate([ROW, -ROW])
    async with FailoverClient(edge_tpu=tpu.preference()) as client:
        await use_on_tpu(client, 1)
        _, result = await client.infer_named(lambda into: into.update(a=batch))
        assert (result.model.kind, client.in_use.kind) == (Kind.TFLITE, Kind.EDGETPU)
    np.testing.assert_array_equal(result.outputs["twice_a"], 2 * batch)
