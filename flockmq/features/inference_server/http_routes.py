"""HTTP routes of the Open Inference Protocol.

Tensors are sent as JSON numbers, as binary data after the JSON, or as binary data alone. Optional fields may be null,
since many clients send them that way. Triton's non-standard calls get status 501 and an explanation.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import math
import re
import zlib
from typing import TYPE_CHECKING, Annotated, Any, Final, TypeAlias

import msgspec
from aiohttp import hdrs, web
from msgspec import Meta

from flockmq.features.http.bodies import body_of
from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.limits import (
    BODY_BYTES_MAX,
    JSON_BYTES_MAX,
    NUMBERS_MAX,
)
from flockmq.features.inference_server.tensors import (
    AS_BYTES,
    RequestTensor,
    as_bytes,
    datatype_of,
)
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.engine.limits import TENSORS_MAX
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import decode_characters

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq.features.inference_server.service import InferenceResponse, OpenInference
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes

_GZIP: Final = b"\x1f\x8b"
"""The magic number of gzip."""
HEAD_LENGTH: Final = "Inference-Header-Content-Length"

_COMPRESS: Final[dict[str, Callable[[bytes, int], bytes]]] = {
    "gzip": gzip.compress,
    "deflate": zlib.compress,
}

Parameters: TypeAlias = (
    Annotated[dict[str, str | int | float | bool | None], Meta(max_length=64)] | None
)


class _Input(msgspec.Struct):
    name: str
    shape: Annotated[tuple[int, ...], Meta(max_length=8)]
    datatype: str
    data: msgspec.Raw = msgspec.Raw(b"null")
    parameters: Parameters = None


class _Output(msgspec.Struct):
    name: str
    parameters: Parameters = None


class _Request(msgspec.Struct):
    inputs: Annotated[tuple[_Input, ...], Meta(max_length=TENSORS_MAX)]
    outputs: Annotated[tuple[_Output, ...], Meta(max_length=TENSORS_MAX)] | None = None
    id: Annotated[str, Meta(max_length=256)] | None = None
    parameters: Parameters = None


class InferenceRoutes:
    """Adds the Open Inference Protocol to a device's HTTP server."""

    def __init__(self, service: OpenInference) -> None:
        self._service = service

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.app.middlewares.insert(0, _convert_errors)
        model = "/v2/models/{name}"
        # Register these routes first, since aiohttp tries routes in order.
        for path in (f"{model}/infer", f"{model}/versions/{{version}}/infer"):
            routes.add(
                "POST",
                path,
                self._handler(self._infer),
                access=RouteAccess.INFER,
                body_bytes_max=BODY_BYTES_MAX,
            )
            routes.add("GET", path, _refuse_get)
        routes.add(
            "GET", "/v2/models/stats", self._handler(self._unsupported)
        )  # Triton's statistics
        for path, answer in (
            ("/v2", self._server),
            ("/v2/health/live", self._live),
            ("/v2/health/ready", self._server_ready),
            (model, self._model),
            (f"{model}/versions/{{version}}", self._model),
            (f"{model}/ready", self._ready),
            (f"{model}/versions/{{version}}/ready", self._ready),
        ):
            routes.add("GET", path, self._handler(answer))
            routes.add("POST", path, _refuse_post)
        for method in ("GET", "POST"):
            routes.add(method, "/v2/{other:.*}", self._handler(self._unsupported))

    def _handler(
        self, answer: Callable[[web.Request], Awaitable[web.Response]]
    ) -> Callable[[web.Request], Awaitable[web.Response]]:
        """Return the handler of a route, which turns refusals into the protocol's errors."""

        async def handle(request: web.Request) -> web.Response:
            try:
                return await answer(request)
            except InferenceRefusedError as refusal:
                self._service.refused[refusal.reason] += 1
                status, _ = refusal.reason.value
                return web.json_response({"error": str(refusal)}, status=status)

        return handle

    async def _server(self, request: web.Request) -> web.Response:
        del request
        return web.json_response(self._service.server())

    async def _live(self, request: web.Request) -> web.Response:
        del request
        return web.json_response({"live": True})

    async def _server_ready(self, request: web.Request) -> web.Response:
        del request
        if not self._service.is_server_ready():
            raise InferenceRefusedError(
                InferenceErrorCode.BUSY, "the models of this device are not ready"
            )
        return web.json_response({"ready": True})

    async def _model(self, request: web.Request) -> web.Response:
        return web.json_response(self._service.describe(*_model_of(request)))

    async def _ready(self, request: web.Request) -> web.Response:
        name, version = _model_of(request)
        if not self._service.is_ready(name, version):
            raise InferenceRefusedError(InferenceErrorCode.UNKNOWN, f"{name!r:.40} is not ready")
        return web.json_response({"name": name, "ready": True})

    async def _infer(self, request: web.Request) -> web.Response:
        name, version = _model_of(request)
        head, data = _split_body(request, body_of(request))
        is_tensor = data and not head
        parsed = self._request_of_bytes(name, version, data) if is_tensor else _read_request(head)
        outputs = parsed.outputs or ()
        if any((output.parameters or {}).get("classification") for output in outputs):
            raise InferenceRefusedError(
                InferenceErrorCode.UNSUPPORTED, "classification is not supported"
            )
        if not _wants_bytes(parsed, outputs[0].name if outputs else ""):
            self._check_output_size(name, version)
        inferred = await self._service.infer(
            name,
            version,
            _inputs(parsed, data),
            [output.name for output in outputs],
            (parsed.parameters or {}).get("timeout"),
        )
        body, headers = _answer(parsed, inferred)
        encoding = request.headers.get(hdrs.ACCEPT_ENCODING, "")
        if (
            encoding in _COMPRESS
        ):  # tritonclient sends exactly one of these values to request compression
            headers[hdrs.CONTENT_ENCODING] = encoding
            # Use a thread, since compressing the largest tensor takes 0.8 s.
            body = await asyncio.to_thread(_COMPRESS[encoding], body, 1)
        content_type = "application/octet-stream" if HEAD_LENGTH in headers else "application/json"
        return web.Response(body=body, headers=headers, content_type=content_type)

    def _request_of_bytes(self, name: str, version: str, data: bytes) -> _Request:
        """Build the request for a body that is only binary tensor data. The response is binary too."""
        model_input, *others = self._service.describe(name, version)["inputs"]
        if others or -1 in model_input["shape"]:
            text = f"{name} needs a request with JSON, which lists its inputs and their shapes"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        whole: Parameters = {"binary_data_size": len(data)}
        tensor = _Input(
            model_input["name"],
            tuple(model_input["shape"]),
            model_input["datatype"],
            parameters=whole,
        )
        return _Request((tensor,), parameters={"binary_data_output": True})

    def _check_output_size(self, name: str, version: str) -> None:
        """Check that a model's output is small enough to be written as JSON numbers.

        Raises:
            InferenceRefusedError: The output is too large, or there is no such model.
        """
        outputs = self._service.describe(name, version)["outputs"]
        _check_size(name, sum(abs(math.prod(output["shape"])) for output in outputs))

    async def _unsupported(self, request: web.Request) -> web.Response:
        raise InferenceRefusedError(
            InferenceErrorCode.UNSUPPORTED,
            f"{request.path} is not part of the Open Inference Protocol, and not supported",
        )


async def _refuse_get(request: web.Request) -> web.Response:
    raise web.HTTPMethodNotAllowed(request.method, ["POST"])


async def _refuse_post(request: web.Request) -> web.Response:
    raise web.HTTPMethodNotAllowed(request.method, ["GET", "HEAD"])


@web.middleware
async def _convert_errors(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Convert the HTTP server's errors to the protocol's JSON format, the only one that its clients parse."""
    try:
        return await handler(request)
    except web.HTTPException as error:
        if request.path.startswith("/v2/"):
            text = (error.text or error.reason).strip()
            if isinstance(error, web.HTTPRequestEntityTooLarge):
                text += f"; {AS_BYTES}"
            error.text = json.dumps({"error": text})
            error.content_type = "application/json"
        raise


def _model_of(request: web.Request) -> tuple[str, str]:
    return request.match_info["name"], request.match_info.get("version", "")


def _split_body(request: web.Request, body: bytes) -> tuple[bytes, bytes]:
    """Split a body into its JSON and its binary tensor data.

    Raises:
        InferenceRefusedError: The header with the length of the JSON is invalid.
    """
    length = request.headers.get(HEAD_LENGTH)
    if length is None:
        return body, b""
    if re.fullmatch("[0-9]{1,9}", length) is None or int(length) > len(body):
        text = f"{HEAD_LENGTH} is {length!r:.40}, and the body has {len(body)} bytes"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    return body[: int(length)], body[int(length) :]


def _read_request(head: bytes) -> _Request:
    """Decode the JSON of a request.

    Raises:
        InferenceRefusedError: The JSON is malformed or too long.
    """
    if len(head) > JSON_BYTES_MAX:
        text = f"the request has {len(head)} bytes of JSON, and at most {JSON_BYTES_MAX} are read; {AS_BYTES}"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    if head.startswith(_GZIP):
        text = "the request is compressed; say so with the header Content-Encoding: gzip"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    try:
        return msgspec.json.decode(decode_characters(head, "the request"), type=_Request)
    except TextFileError as error:
        text = f"{error}; to send a tensor alone as bytes, add the header {HEAD_LENGTH}: 0"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text) from None
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise InferenceRefusedError(
            InferenceErrorCode.INVALID, f"the request cannot be read: {error}"
        ) from None


def _inputs(parsed: _Request, data: bytes) -> list[RequestTensor]:
    """Return a request's inputs. The binary inputs are concatenated in `data`.

    Raises:
        InferenceRefusedError: The declared sizes do not match `data`.
    """
    tensors, begin = [], 0
    for tensor in parsed.inputs:
        size = (tensor.parameters or {}).get("binary_data_size")
        if size is None:
            tensors.append(RequestTensor(tensor.name, tensor.datatype, tensor.shape, tensor.data))
            continue
        if not isinstance(size, int) or not 0 <= size <= len(data) - begin:
            text = f"input {tensor.name} declares {size!r:.40} bytes, but the body has {len(data) - begin} left"
            raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
        part = data[begin : begin + size]
        begin += size
        tensors.append(RequestTensor(tensor.name, tensor.datatype, tensor.shape, part))
    if begin != len(data):
        text = f"{len(data) - begin} bytes belong to no input; each needs binary_data_size"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    return tensors


def _check_size(name: str, size: int) -> None:
    """Check that outputs are small enough to be written as JSON numbers. Raises InferenceRefusedError."""
    if size > NUMBERS_MAX:
        text = f"{name} returns {size} values, and at most {NUMBERS_MAX} are written as numbers; {AS_BYTES}"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)


def _wants_bytes(parsed: _Request, name: str) -> bool:
    """Return whether the client wants an output as binary data."""
    usual = (parsed.parameters or {}).get("binary_data_output")
    output_parameters = [
        output.parameters or {} for output in parsed.outputs or () if output.name == name
    ]
    return bool(output_parameters[0].get("binary_data", usual) if output_parameters else usual)


def _answer(parsed: _Request, inferred: InferenceResponse) -> tuple[bytes, dict[str, str]]:
    """Return the body and the headers of a response. Raises InferenceRefusedError."""
    binary = {name: _wants_bytes(parsed, name) for name in inferred.outputs}
    numbers = [values.size for name, values in inferred.outputs.items() if not binary[name]]
    _check_size(inferred.model, sum(numbers))
    outputs: list[dict[str, Any]] = []
    data = b""
    output: dict[str, Any]
    for name, values in inferred.outputs.items():
        output = {"name": name, "datatype": datatype_of(values.dtype), "shape": list(values.shape)}
        if binary[name]:
            part = as_bytes(values)
            data += part
            output["parameters"] = {"binary_data_size": len(part)}
        else:
            output["data"] = values.ravel().tolist()
        outputs.append(output)
    answer: dict[str, Any] = {
        "model_name": inferred.model,
        "model_version": inferred.version,
        "parameters": inferred.parameters,
        "outputs": outputs,
    }
    if parsed.id:
        answer["id"] = parsed.id
    head = msgspec.json.encode(answer)
    return head + data, {HEAD_LENGTH: str(len(head))} if any(binary.values()) else {}
