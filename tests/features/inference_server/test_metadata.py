"""A real device describes itself and its models alike over HTTP and gRPC, and says whether it is ready."""

import aiohttp
import msgspec
import pytest

from flockmq.features.http.part import HttpPart
from flockmq.features.inference_server.part import KServePart
from flockmq_agent.core.config.device_config import HttpConfig
from flockmq_agent.core.optional_names.offloading import AskConfig, ShareConfig
from tests.agent.models.follow import good, payload
from tests.features.offloading.fleet import MODEL, devices, offered
from tests.support.waiting import DEADLINE_S

grpc = pytest.importorskip("grpc", reason="no gRPC here; pip install -e '.[grpc]'")

from flockmq.features.inference_server.grpc_messages import SERVICE, message  # noqa: E402 - needs grpcio


async def over_grpc(device, method_name, /, **fields):
    port = device._parts.require(KServePart).grpc_port
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        method = channel.unary_unary(
            f"/{SERVICE}/{method_name}",
            request_serializer=message(f"{method_name}Request").SerializeToString,
            response_deserializer=message(f"{method_name}Response").FromString,
        )
        return await method(message(f"{method_name}Request")(**fields), timeout=DEADLINE_S)


async def over_http(device, path):
    address = f"http://127.0.0.1:{device._parts.require(HttpPart).port}"
    async with aiohttp.ClientSession(address) as client, client.get(path) as answer:
        return await answer.json()


@pytest.mark.slow
async def test_device_without_a_model_is_ready_once_a_neighbour_shares_one(tmp_path):
    draft = good(tmp_path / "models")
    stocked = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))
    async with devices(
        tmp_path,
        a={"model": stocked, "share": ShareConfig()},
        b={"model": None, "ask": AskConfig(), "http": HttpConfig(port=0, grpc_port=0)},
    ) as fleet:
        a, b = fleet.values()
        assert (await over_http(b, "/v2"))["name"] == "b"
        assert not (await over_grpc(b, "ServerReady")).ready
        await a.publish_model(payload(draft, 1))
        await offered(b, "occupancy", "a")
        assert (await over_grpc(b, "ServerReady")).ready
        described = await over_grpc(b, "ModelMetadata", name="occupancy")
        (tensor,) = described.inputs
        assert (list(described.versions), tensor.name, list(tensor.shape)) == (
            ["1"],
            "input",
            [1, 4],
        )
