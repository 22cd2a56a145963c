"""The Open Inference Protocol over gRPC, on loopback and with certificates of the fleet."""

import asyncio
import socket
import ssl
import time
from collections import Counter

import numpy as np
import pytest

from flockmq.features.inference_server.service import InferenceResponse
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from tests.broker.node.fleet import start
from tests.features.http.servers import login
from tests.support.program import device_toml, running
from tests.support.users import written
from tests.support.waiting import DEADLINE_S, until

grpc = pytest.importorskip("grpc", reason="no gRPC here; pip install -e '.[grpc]'")

from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError  # noqa: E402 - needs grpcio
from flockmq.features.inference_server.grpc_access import MemberAccess, ProgramAccess  # noqa: E402 - as above
from flockmq.features.inference_server.grpc_messages import SERVICE, message  # noqa: E402 - as above
from flockmq.features.inference_server.grpc_server import GrpcServer  # noqa: E402 - as above
from tests.broker.security.identity.fleet import FleetIdentities  # noqa: E402 - as above


class Doubles:
    """A service whose model doubles its input."""

    def __init__(self):
        self.refused = Counter()

    def server(self):
        return {"name": "a", "version": "1", "extensions": ["binary_tensor_data"]}

    def is_ready(self, name, version=""):
        return name == "double"

    async def infer(self, name, version, inputs, outputs, timeout_us):
        if name != "double":
            raise InferenceRefusedError(InferenceErrorCode.UNKNOWN, f"no model {name}")
        parameters = {"device": "a", "ran_ms": 0.5}
        return InferenceResponse(
            name,
            "1",
            {"y": 2 * inputs[0].values(TensorInfo(inputs[0].shape, "float32"))},
            parameters,
        )


class Anybody:
    """Lets anybody call."""

    def credentials(self):
        return None

    async def check(self, context, *, infers):
        pass


async def call(channel, method_name, /, **fields):
    """Call a method with grpcio's own client."""
    method = channel.unary_unary(
        f"/{SERVICE}/{method_name}",
        request_serializer=message(f"{method_name}Request").SerializeToString,
        response_deserializer=message(f"{method_name}Response").FromString,
    )
    return await method(message(f"{method_name}Request")(**fields), timeout=DEADLINE_S)


def request(values, **changes):
    tensor = message("InferInputTensor")(name="x", datatype="FP32", shape=values.shape)
    fields = {"model_name": "double", "id": "7", "inputs": [tensor]}
    return fields | {"raw_input_contents": [values.tobytes()]} | changes


async def test_calls_on_loopback():
    server = GrpcServer(Doubles(), "127.0.0.1", 0, Anybody())
    await server.start()
    values = np.float32([[1, 2.5]])
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        assert (await call(channel, "ServerLive")).live
        assert list((await call(channel, "ServerMetadata")).extensions) == ["binary_tensor_data"]
        assert (await call(channel, "ModelReady", name="double")).ready
        answer = await call(channel, "ModelInfer", **request(values))
        assert answer.raw_output_contents[0] == (2 * values).tobytes()
        assert (answer.id, answer.parameters["device"].string_param) == ("7", "a")
        fields = request(values, raw_input_contents=[])
        fields["inputs"][0].contents.fp32_contents.extend([1, 2.5])
        answer = await call(channel, "ModelInfer", **fields)
        assert answer.raw_output_contents[0] == (2 * values).tobytes()
        for changes, code in (
            ({"model_name": "x"}, grpc.StatusCode.NOT_FOUND),
            ({"raw_input_contents": [b"1"]}, grpc.StatusCode.INVALID_ARGUMENT),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await call(channel, "ModelInfer", **request(values, **changes))
            assert refused.value.code() is code
        other = channel.unary_unary(f"/{SERVICE}/RepositoryIndex")
        with pytest.raises(grpc.aio.AioRpcError, match="not supported"):
            await other(b"", timeout=DEADLINE_S)
    await server.stop()


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("data", "text"),
    [
        (
            b"\x2a\x00" * 1_000,
            "raw_input_contents",
        ),  # empty inputs, which take 45 times as much memory
        (b"\x2a\x80\x80\x80\x01" + bytes(2 << 20), "raw_input_contents"),  # one input of 2 MB
        (b"\x2a\x05", "cannot be read"),
        (b"\x08\x01", "cannot be read"),
        (b"\xff" * 1_000_000, "cannot be read"),
    ],
)
async def test_message_that_would_take_much_memory_is_refused_before_it_is_parsed(data, text):
    server = GrpcServer(Doubles(), "127.0.0.1", 0, Anybody())
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        with pytest.raises(grpc.aio.AioRpcError, match=text) as refused:
            await channel.unary_unary(f"/{SERVICE}/ModelInfer")(data, timeout=DEADLINE_S)
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        values = np.ones((1, 1 << 19), np.float32)  # 2 MB of raw bytes are fine
        method = channel.unary_unary(
            f"/{SERVICE}/ModelInfer",
            request_serializer=message("ModelInferRequest").SerializeToString,
        )
        assert await method(message("ModelInferRequest")(**request(values)), timeout=DEADLINE_S)
    await server.stop()


async def test_taken_port_is_reported_and_tried_again(monkeypatch):
    monkeypatch.setattr("flockmq.features.http.port_opener.RETRY_S", 0.01)

    other = socket.create_server(("127.0.0.1", 0))
    port = other.getsockname()[1]
    server = GrpcServer(Doubles(), "127.0.0.1", port, Anybody())
    await server.start()
    assert f"127.0.0.1:{port}: another program uses it" in server.problem
    assert server.port == 0
    other.close()
    await until(lambda: server.port == port, "the port")
    assert not server.problem
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        assert (await call(channel, "ServerLive")).live
    await server.stop()


async def test_server_can_stop_while_its_port_is_taken():
    with socket.create_server(("127.0.0.1", 0)) as other:
        server = GrpcServer(Doubles(), "127.0.0.1", other.getsockname()[1], Anybody())
        await server.start()
        await server.stop()


@pytest.mark.slow
async def test_other_machines_need_a_certificate_that_is_valid_now(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)  # gRPC has its own clock
    folder, trust = fleet.join("b"), fleet.trust("a")
    authority, key, own = (
        (folder / name).read_bytes() for name in ("ca.pem", "own.key", "own.pem")
    )
    named = (("grpc.ssl_target_name_override", "a"),)

    server = GrpcServer(Doubles(), "127.0.0.1", 0, MemberAccess(tmp_path / "a", trust))
    await server.start()
    at = f"127.0.0.1:{server.port}"
    member = grpc.ssl_channel_credentials(authority, key, own)
    async with grpc.aio.secure_channel(at, member, named) as channel:
        assert (await call(channel, "ServerLive")).live
        assert await call(channel, "ModelInfer", **request(np.float32([[1]])))
        trust.adopt_revocations(fleet.revoke("b"))
        with pytest.raises(grpc.aio.AioRpcError, match="revoked") as refused:
            await call(channel, "ServerLive")
        assert refused.value.code() is grpc.StatusCode.UNAUTHENTICATED
    viewer = fleet.join("eve", Role.VIEWER)
    files = ((viewer / name).read_bytes() for name in ("own.key", "own.pem"))
    member = grpc.ssl_channel_credentials(authority, *files)
    async with grpc.aio.secure_channel(at, member, named) as channel:
        assert (await call(channel, "ServerLive")).live
        with pytest.raises(grpc.aio.AioRpcError, match="read-only") as refused:
            await call(channel, "ModelInfer", **request(np.float32([[1]])))
        assert refused.value.code() is grpc.StatusCode.PERMISSION_DENIED
    stranger = grpc.ssl_channel_credentials(authority)
    async with grpc.aio.secure_channel(at, stranger, named) as channel:
        with pytest.raises(grpc.aio.AioRpcError):
            await call(channel, "ServerLive")
    await server.stop()


async def test_timeout_parameter_reaches_the_service():
    timeouts = []

    class Noting(Doubles):
        async def infer(self, name, version, inputs, outputs, timeout_us):
            timeouts.append(timeout_us)
            return await super().infer(name, version, inputs, outputs, timeout_us)

    server = GrpcServer(Noting(), "127.0.0.1", 0, Anybody())
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        for parameters in ({}, {"timeout": {"int64_param": 250_000}}):
            await call(channel, "ModelInfer", **request(np.float32([[1]]), parameters=parameters))
    await server.stop()
    assert timeouts == [None, 250_000]


@pytest.mark.slow
async def test_renewed_certificate_is_used_for_the_next_connection(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)
    folder, trust = fleet.join("b"), fleet.trust("a")
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.load_cert_chain(folder / "own.pem", folder / "own.key")
    context.set_alpn_protocols(["h2"])

    async def presented():
        _, writer = await asyncio.open_connection(
            "127.0.0.1", server.port, ssl=context, server_hostname="a"
        )
        certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.transport.abort()
        return certificate

    server = GrpcServer(Doubles(), "127.0.0.1", 0, MemberAccess(tmp_path / "a", trust))
    await server.start()
    before = await presented()
    renewed = fleet.renew("a", fleet.now_ms)
    (tmp_path / "a" / "own.pem").write_bytes(renewed)
    after = await presented()
    await server.stop()
    assert before != after == ssl.PEM_cert_to_DER_cert(renewed.decode())


async def test_programs_need_a_password_where_mqtt_and_http_need_one(tmp_path, quick_hashes):
    stored = hash_password(b"secret")
    path = written(tmp_path / "users", f"anna viewer {stored}", f"otto operator {stored}")

    node = await start("a", tmp_path, users=UsersAt(Users(path), Anonymous.REFUSED))
    server = GrpcServer(Doubles(), "127.0.0.1", 0, ProgramAccess(node))
    await server.start()
    assert server.port, server.problem
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        for name, password, code in (
            (None, None, grpc.StatusCode.UNAUTHENTICATED),
            ("otto", "wrong", grpc.StatusCode.UNAUTHENTICATED),
            ("anna", "secret", grpc.StatusCode.PERMISSION_DENIED),
            ("otto", "secret", grpc.StatusCode.OK),
        ):
            headers = login(name, password) if name else {}
            metadata = tuple((key.lower(), value) for key, value in dict(headers).items())
            method = channel.unary_unary(
                f"/{SERVICE}/ModelInfer",
                request_serializer=message("ModelInferRequest").SerializeToString,
            )
            asked = message("ModelInferRequest")(**request(np.float32([[1]])))
            answering = method(asked, metadata=metadata, timeout=DEADLINE_S)
            assert await answering.code() is code, (name, await answering.details())
    await server.stop()
    await node.stop()


@pytest.mark.long
def test_grpc_does_not_log_each_process_that_a_device_starts(tmp_path):
    tables = "[share]\nmodels = ['m']\nunsigned = true\n[http]\nport = 0\ngrpc_port = 0\n"
    with running("run", "--config", device_toml(tmp_path, tables)) as process:
        log = ""
        while "serves MQTT" not in log:
            line = process.stderr.readline()
            assert line, log
            log += line
    assert "gRPC server on" in log
    assert "fork" not in log
