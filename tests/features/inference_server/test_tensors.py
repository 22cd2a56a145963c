"""Programs use models with several outputs on the device that runs them, over HTTP and gRPC."""

import aiohttp
import msgspec
import numpy as np
import pytest

from flockmq.features.http.part import HttpPart
from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.part import KServePart
from flockmq.features.inference_server.tensors import RequestTensor, as_bytes, datatype_of
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.config.device_config import HttpConfig
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.optional_names.offloading import ShareConfig
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from tests.agent.models.follow import payload
from tests.features.offloading.fleet import MODEL, devices, runner
from tests.support.waiting import until

pytest.importorskip("onnx", reason="the model is built with onnx")
pytestmark = pytest.mark.skipif(not Kind.ONNX.is_installed, reason="no ONNX Runtime")

ROWS = [[5.1, 3.5, 1.4, 0.2], [6.3, 3.3, 6.0, 2.5]]


@pytest.mark.slow
async def test_classifier_answers_with_all_outputs(tmp_path):
    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    described = VersionDescription("occupancy", "1", "a test", RolloutPolicy(), 0.0, 7.0, 1, None)
    draft, contents = pack(described, [("a.onnx", onnx_models.classifier())])
    write_package(tmp_path / "models" / "occupancy-1", draft, contents)
    numbers, probabilities = onnx_models.classifier_results(np.array(ROWS))
    labels = [onnx_models.IRIS_CLASSES[number] for number in numbers]
    tensor = {"name": "float_input", "datatype": "FP32", "shape": [2, 4], "data": ROWS}

    stocked = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))
    shared = {"share": ShareConfig(), "http": HttpConfig(port=0)}
    async with devices(tmp_path, a={"model": stocked, **shared}) as fleet:
        (a,) = fleet.values()
        await a.publish_model(payload(draft, 1))
        await until(lambda: runner(a).served("occupancy").id, "the model")
        address = f"http://127.0.0.1:{a._parts.require(HttpPart).port}"
        async with aiohttp.ClientSession(address) as client:
            async with client.get("/v2/models/occupancy") as answer:
                model = await answer.json()
            assert model["inputs"] == [
                {"name": "float_input", "datatype": "FP32", "shape": [-1, 4]}
            ]
            assert [each["datatype"] for each in model["outputs"]] == ["BYTES", "FP32"]
            async with client.get("/v2/models/occupancy/ready") as answer:
                assert answer.status == 200
            infer = "/v2/models/occupancy/infer"
            async with client.post(infer, json={"inputs": [tensor]}) as answer:
                label, probability = (await answer.json())["outputs"]
            assert (label["name"], label["data"]) == ("output_label", labels)
            assert probability["shape"] == [2, 3]
            np.testing.assert_allclose(probability["data"], probabilities.ravel(), atol=1e-6)
            wanted = {"outputs": [{"name": "output_label"}]}
            async with client.post(infer, json={"inputs": [tensor]} | wanted) as answer:
                assert len((await answer.json())["outputs"]) == 1
            for changes, reason in (
                ({"inputs": [tensor | {"name": "x"}]}, "inputs.x is not an input of the model"),
                ({"inputs": [tensor], "outputs": [{"name": "y"}]}, "has no output 'y'"),
            ):
                async with client.post(infer, json=changes) as answer:
                    assert answer.status == 400
                    assert reason in (await answer.json())["error"]
            async with client.post(
                infer, data=bytes(32), headers={"Inference-Header-Content-Length": "0"}
            ) as answer:
                assert "needs a request with JSON" in (await answer.json())["error"]


@pytest.mark.slow
async def test_texts_are_bytes_over_http_and_grpc(tmp_path):
    grpc = pytest.importorskip("grpc")
    from flockmq.features.inference_server.grpc_messages import SERVICE, message  # noqa: PLC0415 - it needs protobuf
    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    described = VersionDescription("occupancy", "1", "a test", RolloutPolicy(), 0.0, 7.0, 1, None)
    draft, contents = pack(described, [("a.onnx", onnx_models.door())])
    write_package(tmp_path / "models" / "occupancy-1", draft, contents)
    rooms = {"name": "room", "datatype": "BYTES", "shape": [2, 1], "data": [["hall"], ["cellar"]]}
    celsius = {"name": "celsius", "datatype": "FP32", "shape": [2, 1], "data": [21.5, -3]}

    def states(*texts, **changes):
        state = {"name": "state", "datatype": "BYTES", "shape": [2, 1], "data": texts}
        return {"inputs": [state | changes, rooms, celsius]}

    async def over_grpc(port):
        request = message("ModelInferRequest")(model_name="occupancy")
        for name, kind, values in (
            ("state", "bytes_contents", [b"open", b"closed"]),
            ("room", "bytes_contents", [b"hall", b"cellar"]),
            ("celsius", "fp32_contents", [21.5, -3]),
        ):
            datatype = "FP32" if name == "celsius" else "BYTES"
            tensor = request.inputs.add(name=name, datatype=datatype, shape=[2, 1])
            getattr(tensor.contents, kind).extend(values)
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            call = channel.unary_unary(
                f"/{SERVICE}/ModelInfer",
                request_serializer=type(request).SerializeToString,
                response_deserializer=message("ModelInferResponse").FromString,
            )
            return (await call(request)).raw_output_contents[0]

    async def story():
        stocked = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))
        shared = {"share": ShareConfig(), "http": HttpConfig(port=0, grpc_port=0)}
        async with devices(tmp_path, a={"model": stocked, **shared}) as fleet:
            (a,) = fleet.values()
            await a.publish_model(payload(draft, 1))
            await until(lambda: runner(a).served("occupancy").id, "the model")
            infer = f"http://127.0.0.1:{a._parts.require(HttpPart).port}/v2/models/occupancy/infer"
            async with aiohttp.ClientSession() as client:
                async with client.post(infer, json=states("open", "closed")) as answer:
                    assert (await answer.json())["outputs"][0]["data"] == [33.5, -2.0]
                for request, reason in (
                    (states("open", "ajar"), 'inputs.state: the model does not know "ajar"'),
                    (states(1, 2), "input state is not an array of texts in UTF-8"),
                    (states(1, 2, datatype="INT64"), "inputs.state contains numbers or other"),
                ):
                    async with client.post(infer, json=request) as answer:
                        assert answer.status == 400
                        assert reason in (await answer.json())["error"]
            assert np.frombuffer(
                await over_grpc(a._parts.require(KServePart).grpc_port), "<f4"
            ).tolist() == [33.5, -2]

    await story()


@pytest.mark.parametrize(
    ("shape", "data", "reason"),
    [
        ((2,), msgspec.Raw(b'["a"]'), "has 1 texts, which do not fit its shape"),
        ((1, 1), msgspec.Raw(b'[["a", 1]]'), "is not an array of texts in UTF-8"),
        ((1,), msgspec.Raw(b"null"), "is not an array of texts in UTF-8"),
        ((1,), b"\x02\0\0\0a", "a text ends after byte 6, but the data has only 5 bytes"),
        ((1,), b"\0\0", "a text ends after byte"),
        ((1,), [b"\xff"], "is not an array of texts in UTF-8"),
        ((70_000,), b"", "has 70000 texts, and at most 65536 are read"),
        ((-1, -1), [b"a"], "has the shape [-1, -1]; send lengths of 0 or more"),
    ],
)
def test_unclear_texts_are_refused(shape, data, reason):
    with pytest.raises(InferenceRefusedError) as refused:
        RequestTensor("x", "BYTES", shape, data).array()
    assert reason in str(refused.value)


def test_texts_are_read_in_each_form():
    texts = ["größe", ""]
    sent = as_bytes(np.array(texts))
    for data in (
        sent,
        [text.encode() for text in texts],
        msgspec.Raw(msgspec.json.encode([texts])),
    ):
        assert RequestTensor("x", "BYTES", (1, 2), data).array().tolist() == [texts]
    with pytest.raises(
        InferenceRefusedError, match="is BYTES, and the model takes numbers; send FP32"
    ):
        RequestTensor("x", "BYTES", (1, 2), sent).values(TensorInfo((1, 2), "float32"))


def test_types_have_the_names_of_the_protocol():
    names = {"float32": "FP32", "float64": "FP64", "int64": "INT64", "bool": "BOOL", "str": "BYTES"}
    assert {name: datatype_of(name) for name in names} == names
    assert datatype_of("uint8") == "UINT8"
    assert as_bytes(np.array(["a", "größe"])) == b"\x01\0\0\0a\x07\0\0\0" + "größe".encode()
    assert as_bytes(np.array([1, 2], ">i4")) == b"\x01\0\0\0\x02\0\0\0"


def test_large_integers_are_not_rounded():
    data = np.array([2**60 + 1]).tobytes()
    assert RequestTensor("x", "INT64", (1,), data).array().tolist() == [2**60 + 1]
    with pytest.raises(InferenceRefusedError) as refused:
        RequestTensor("x", "INT64", (2,), data).array()
    assert refused.value.reason is InferenceErrorCode.INVALID
