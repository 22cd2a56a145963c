"""Programs for other inference servers use the fleet's models over the Open Inference Protocol."""

import asyncio
import gzip
import json
from collections import Counter
from functools import partial

import aiohttp
import msgspec
import numpy as np
import pytest

from flockmq.features.http.part import HttpPart
from flockmq.features.inference_server.http_routes import InferenceRoutes
from flockmq.features.inference_server.limits import (
    BODY_BYTES_MAX,
    JSON_BYTES_MAX,
    NUMBERS_MAX,
)
from flockmq.features.inference_server.service import InferenceResponse
from flockmq_agent.core.config.device_config import HttpConfig
from flockmq_agent.core.optional_names.offloading import ShareConfig
from tests.agent.models.follow import good, payload
from tests.features.http.servers import ask as http
from tests.features.http.servers import serving
from tests.features.offloading.fleet import MODEL, devices, inputs, offered, runner
from tests.support.waiting import until

LENGTH = "Inference-Header-Content-Length"


@pytest.fixture
def ask(tmp_path):
    """Return a function that runs a story with a client of a device that shares a model, and one of its neighbour."""
    models = tmp_path / "models"
    draft = good(models)
    stocked = msgspec.structs.replace(MODEL, directory=str(models))

    def run(story):
        async def started():
            shared = {"share": ShareConfig(), "http": HttpConfig(port=0)}
            tables = {"a": {"model": stocked, **shared}, "b": shared | {"model": None}}
            tables["b"]["share"] = ShareConfig(models=("other",))
            async with devices(tmp_path, **tables) as fleet:
                a, b = fleet.values()
                await a.publish_model(payload(draft, 1))
                await until(lambda: runner(a).served("occupancy").id, "the model")
                await offered(b, "occupancy", "a")
                for each in (a, b):
                    address = f"http://127.0.0.1:{each._parts.require(HttpPart).port}"
                    async with aiohttp.ClientSession(address) as client:
                        await story(client, draft, a._inference._own_model.client)

        asyncio.run(started())

    return run


def body(values, name="input", **changes):
    tensor = {"name": name, "datatype": "FP32", "shape": list(values.shape)} | changes
    return {"inputs": [tensor], "id": "7"}


@pytest.mark.slow
def test_model_answers_json_and_binary_alike_on_each_device(ask):
    async def story(client, draft, own):
        (values,) = inputs(draft, 1)
        _, here = await own.infer_filled(lambda into: np.copyto(into, values))
        async with client.get("/v2/models/occupancy") as answer:
            model = await answer.json()
            assert model["versions"] == ["1"]
            assert model["inputs"] == [{"name": "input", "datatype": "FP32", "shape": [1, 4]}]
        asked = body(values, data=values.ravel().tolist())
        async with client.post("/v2/models/occupancy/infer", json=asked) as answer:
            found = await answer.json()
            assert answer.status == 200, found
        assert found["id"] == "7"
        assert found["parameters"]["device"] == "a"
        assert np.float32(found["outputs"][0]["data"]).tolist() == here.output.ravel().tolist()
        data = values.tobytes()
        asked = body(values, parameters={"binary_data_size": len(data)})
        asked["parameters"] = {"binary_data_output": True}
        head = json.dumps(asked).encode()
        async with client.post(
            "/v2/models/occupancy/versions/1/infer",
            data=head + data,
            headers={LENGTH: str(len(head))},
        ) as answer:
            whole, length = await answer.read(), int(answer.headers[LENGTH])
        assert whole[length:] == here.output.tobytes()

    ask(story)


@pytest.mark.slow
def test_requests_may_be_written_in_other_ways(ask):
    """Names of the model's own file, null for optional fields, a byte-order mark, and a tensor alone as bytes."""

    async def story(client, draft, own):
        (values,) = inputs(draft, 1)
        _, here = await own.infer_filled(lambda into: np.copyto(into, values))
        nothing = dict.fromkeys(("id", "parameters", "outputs"))
        named = body(values, "x", parameters=None, data=values.tolist()) | nothing
        plain = json.dumps(named).encode()
        for written in (plain, b"\xef\xbb\xbf" + plain, plain.decode().encode("utf-16")):
            async with client.post("/v2/models/occupancy/infer", data=written) as answer:
                (output,) = (await answer.json())["outputs"]
            assert output["name"] == "y"
            assert np.float32(output["data"]).tolist() == here.output.ravel().tolist()
        wanted = body(values, data=values.tolist()) | {
            "outputs": [{"name": "y", "parameters": None}]
        }
        async with client.post("/v2/models/occupancy/infer", json=wanted) as answer:
            assert (await answer.json())["outputs"][0]["name"] == "y"
        alone = {"data": values.tobytes(), "headers": {LENGTH: "0"}}
        async with client.post("/v2/models/occupancy/infer", **alone) as answer:
            assert (await answer.read())[int(answer.headers[LENGTH]) :] == here.output.tobytes()

    ask(story)


@pytest.mark.slow
def test_server_is_ready_when_the_models_that_it_shares_are(ask):
    """KServe's client reads the body, and Triton's the status."""
    found = []

    async def story(client, draft, own):
        for path in ("live", "ready"):
            async with client.get(f"/v2/health/{path}") as answer:
                found.append((answer.status, await answer.json()))

    ask(story)
    a, b = found[:2], found[2:]
    assert a == [(200, {"live": True}), (200, {"ready": True})]
    assert b == [(200, {"live": True}), (503, {"error": "the models of this device are not ready"})]


async def test_wrong_method_is_named(tmp_path):
    async with serving(tmp_path, InferenceRoutes(Segments()).add_to) as server:
        for method, path, right in (
            ("GET", "/v2/models/m/infer", "POST"),
            ("GET", "/v2/models/m/versions/1/infer", "POST"),
            ("POST", "/v2/models/m/ready", "GET,HEAD"),
            ("POST", "/v2/health/live", "GET,HEAD"),
        ):
            answer = await http(server, path, method)
            assert (answer.status, answer.headers["allow"]) == (405, right)


class Segments:
    """A service whose model has a large output."""

    output = np.arange(NUMBERS_MAX + 1, dtype=np.float32)

    def __init__(self):
        self.refused = Counter()

    def describe(self, name, version=""):
        return {"outputs": [{"name": "y", "datatype": "FP32", "shape": self.output.shape}]}

    async def infer(self, name, version, inputs, outputs, timeout_us):
        return InferenceResponse(name, "1", {"y": self.output}, {})


@pytest.mark.slow
async def test_large_tensors_are_sent_as_bytes_only(tmp_path):
    async with serving(tmp_path, InferenceRoutes(Segments()).add_to) as server:
        infer = partial(http, server, "/v2/models/m/infer", "POST")
        for request, status, text in (
            (b" " * (JSON_BYTES_MAX + 1), 400, "binary_data_size"),
            (b" " * (BODY_BYTES_MAX + 1), 413, "binary_data_size"),
            (b'{"inputs": []}', 400, "binary_data_output"),
        ):
            answer = await infer(body=request)
            assert answer.status == status
            assert text in answer.json["error"]
        answer = await infer(headers={"Origin": "http://evil.example"})
        assert answer.status == 403
        assert answer.json[
            "error"
        ]  # refused by the HTTP server, but readable for the protocol's clients
        request = b'{"inputs": [], "parameters": {"binary_data_output": true}}'
        answer = await infer(body=request, headers={"Accept-Encoding": "gzip"})
        found = gzip.decompress(answer.body)
        assert found[int(answer.headers[LENGTH.lower()]) :] == Segments.output.tobytes()


@pytest.mark.slow
def test_other_requests_end_with_the_reason(ask):
    async def story(client, draft, own):
        values = np.zeros((1, 4), np.float32)
        fine = body(values, data=[0, 0, 0, 0])
        for path, asked, status, text in (
            ("models/nothing/infer", fine, 404, "no model"),
            ("models/occupancy/versions/9/infer", fine, 404, "version 1"),
            ("models/occupancy/infer", body(values, "z", data=[0] * 4), 400, "input or x"),
            ("models/occupancy/infer", body(values, data=[[0, 0], [0, 0]]), 400, "shape [2, 2]"),
            ("models/occupancy/infer", body(values, data=[0] * 5), 400, "5 values"),
            ("models/occupancy/infer", body(values, data=["a"] * 4), 400, "not an array"),
            ("models/occupancy/infer", body(values, datatype="BYTES", data=[0]), 400, "BYTES"),
            ("models/occupancy/infer", body(values[0], data=[0] * 4), 400, "shape"),
            (
                "models/occupancy/infer",
                body(values, parameters={"binary_data_size": 16}),
                400,
                "bytes",
            ),
            ("models/occupancy/infer", {"inputs": 3}, 400, "cannot be read"),
            ("models/occupancy/infer", fine | {"outputs": [{"name": "z"}]}, 400, "output or y"),
            ("repository/index", {}, 501, "not supported"),
        ):
            async with client.post(f"/v2/{path}", json=asked) as answer:
                assert (answer.status, text in (await answer.json())["error"]) == (status, True), (
                    path
                )
        async with client.get("/v2/models/nothing/ready") as answer:
            assert answer.status == 404
        packed = gzip.compress(json.dumps(fine).encode())
        async with client.post("/v2/models/occupancy/infer", data=packed) as answer:
            assert "Content-Encoding: gzip" in (await answer.json())["error"]
        async with client.get("/metrics") as answer:
            assert 'refused_requests_total{reason="invalid"} 10' in await answer.text()

    ask(story)
