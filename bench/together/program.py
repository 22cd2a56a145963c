"""A program that uses a device as an inference server, with binary tensors as Triton's client sends them."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any, Final

import aiohttp
import grpc

from bench.common.role import BenchRole
from bench.together.unique_inputs import UniqueInputs
from flockmq.features.inference_server.grpc_messages import SERVICE, message

__all__ = ["Program"]

LENGTH: Final = "Inference-Header-Content-Length"


class Program(BenchRole):
    """The program."""

    async def open(self, *, model: str, http: int, grpc: int, mqtt: int = 0) -> None:
        """Connect to a server's ports, and ask for the model's input."""
        del mqtt
        self._http = aiohttp.ClientSession(f"http://127.0.0.1:{http}")
        self._grpc = _channel(grpc)
        self._model = model
        while not await self._is_ready():  # noqa: ASYNC110 - the device loads a second copy for others, without notice
            await asyncio.sleep(0.1)
        async with self._http.get(f"/v2/models/{model}") as answer:
            (self._input,) = (await answer.json())["inputs"]
        self._inputs = UniqueInputs("program")

    async def infer(self, *, over: str, count: int) -> list[float]:
        """Send requests one after the other; return how long each took, in ms."""
        ask = self._over_http if over == "http" else self._over_grpc
        took_ms = []
        for values in self._inputs.take(count, tuple(self._input["shape"])):
            data = values.tobytes()
            begun_s = time.monotonic()
            await ask(data)
            took_ms.append((time.monotonic() - begun_s) * 1000)
        return took_ms

    async def close(self) -> None:
        """Disconnect."""
        await self._http.close()
        await self._grpc.close()

    async def _is_ready(self) -> bool:
        async with self._http.get(f"/v2/models/{self._model}/ready") as answer:
            return answer.ok

    async def _over_http(self, data: bytes) -> None:
        tensor = self._input | {"parameters": {"binary_data_size": len(data)}}
        asked = {"inputs": [tensor], "parameters": {"binary_data_output": True}}
        head = json.dumps(asked).encode()
        path, headers = f"/v2/models/{self._model}/infer", {LENGTH: str(len(head))}
        async with self._http.post(path, data=head + data, headers=headers) as answer:
            answer.raise_for_status()
            await answer.read()

    async def _over_grpc(self, data: bytes) -> None:
        call: Any = self._grpc.unary_unary(
            f"/{SERVICE}/ModelInfer",
            request_serializer=message("ModelInferRequest").SerializeToString,
            response_deserializer=message("ModelInferResponse").FromString,
        )
        tensor = message("InferInputTensor")(**self._input)
        asked = message("ModelInferRequest")(
            model_name=self._model, inputs=[tensor], raw_input_contents=[data]
        )
        await call(asked)


def _channel(port: int) -> Any:
    return grpc.aio.insecure_channel(f"127.0.0.1:{port}")
