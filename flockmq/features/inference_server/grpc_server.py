"""gRPC server for the Open Inference Protocol. Needs the packages grpcio and protobuf.

Access is checked on every call (`grpc_access.py`). Triton's non-standard calls end with UNIMPLEMENTED.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any, Final

import grpc

from flockmq.features.http.port_opener import PortOpener
from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.grpc_messages import SERVICE, message, read_message
from flockmq.features.inference_server.limits import (
    CALLS_MAX,
    DIMENSIONS_MAX,
    MESSAGE_BYTES_MAX,
    STOP_S,
)
from flockmq.features.inference_server.tensors import RequestTensor, as_bytes, datatype_of
from flockmq_agent.core.config.addresses import Address
from flockmq_broker.api.node import listen_on
from flockmq_broker.api.runtime import get_logger, start_task

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Awaitable, Callable

    from flockmq.features.inference_server.grpc_access import GrpcAccess
    from flockmq.features.inference_server.service import OpenInference

logger = get_logger(__name__)

CONTENTS: Final = {
    "BOOL": "bool_contents",
    "INT8": "int_contents",
    "INT16": "int_contents",
    "INT32": "int_contents",
    "INT64": "int64_contents",
    "UINT8": "uint_contents",
    "UINT16": "uint_contents",
    "UINT32": "uint_contents",
    "UINT64": "uint64_contents",
    "FP32": "fp32_contents",
    "FP64": "fp64_contents",
    "BYTES": "bytes_contents",
}
"""Maps each datatype to the field that holds a tensor's values if they are not sent as raw bytes."""


class GrpcServer:
    """The gRPC server of one device.

    Args:
        service: Answers the requests.
        host: The address to listen on.
        port: The port; 0 for any free one.
        access: Decides who may call.
    """

    def __init__(self, service: OpenInference, host: str, port: int, access: GrpcAccess) -> None:
        self._service = service
        self._access = access
        self._host = host
        self._port = port
        self._server: Any = None
        self._task: asyncio.Task[None] | None = None
        """Task that retries listening until the port is free."""
        self.port = 0
        """The listening port; 0 if the server is not listening."""
        device = service.server()["name"]
        self._port_opener = PortOpener(
            device, "gRPC server", Address(host, port), "grpc_port", self._listen
        )

    @property
    def problem(self) -> str:
        """Why the server is not listening; empty if it is."""
        return self._port_opener.problem

    async def start(self) -> None:
        """Start listening. If the port is in use, keep retrying in the background."""
        self._server = grpc.aio.server(
            options=[
                ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
                ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
                ("grpc.so_reuseport", 0),
            ],
            maximum_concurrent_rpcs=CALLS_MAX,
        )
        calls = {
            "ServerLive": self._live,
            "ServerReady": self._ready,
            "ServerMetadata": self._server_metadata,
            "ModelReady": self._model_ready,
            "ModelMetadata": self._model_metadata,
            "ModelInfer": self._infer,
        }
        handlers = {name: self._handler(name, answer) for name, answer in calls.items()}
        service_handler = grpc.method_handlers_generic_handler(SERVICE, handlers)
        self._server.add_generic_rpc_handlers((service_handler, _Unsupported()))
        await self._port_opener.open()
        self._task = start_task(self._port_opener.retry(), "gRPC")

    async def _listen(self) -> None:
        """Open the port.

        Raises:
            OSError: The address cannot be used.
        """
        # Bind the port once to get a precise exception; gRPC only writes the reason to stderr.
        listen_on(self._host, self._port).close()
        at = f"{Address(self._host)}:{self._port}"  # gRPC defaults to 443 if the port is omitted
        credentials = self._access.credentials()
        try:
            if credentials is None:
                port = self._server.add_insecure_port(at)
            else:
                port = self._server.add_secure_port(at, credentials)
        except RuntimeError as error:  # another program has bound the port in the meantime
            raise OSError(errno.EADDRINUSE, str(error)) from None
        await self._server.start()
        self.port = int(port)
        logger.info("gRPC server on %s", Address(self._host, self.port))

    async def stop(self) -> None:
        """Stop listening. Calls in progress get STOP_S to finish."""
        if self._task is not None:
            self._task.cancel()
        if self._server is not None:
            await self._server.stop(STOP_S)

    def _handler(self, name: str, answer: Callable[[Any], Awaitable[Any]]) -> Any:
        """Return the handler of a call, which turns refusals into gRPC's status codes."""

        async def handle(data: bytes, context: Any) -> Any:
            try:
                await self._access.check(context, infers=name == "ModelInfer")
                return await answer(read_message(f"{name}Request", data))
            except InferenceRefusedError as refusal:
                self._service.refused[refusal.reason] += 1
                _, code = refusal.reason.value
                await context.abort(grpc.StatusCode[code], str(refusal))

        return grpc.unary_unary_rpc_method_handler(
            handle,
            response_serializer=message(f"{name}Response").SerializeToString,
        )

    async def _live(self, request: Any) -> Any:
        del request
        return message("ServerLiveResponse")(live=True)

    async def _ready(self, request: Any) -> Any:
        del request
        return message("ServerReadyResponse")(ready=self._service.is_server_ready())

    async def _server_metadata(self, request: Any) -> Any:
        del request
        return message("ServerMetadataResponse")(**self._service.server())

    async def _model_ready(self, request: Any) -> Any:
        ready = self._service.is_ready(request.name, request.version)
        return message("ModelReadyResponse")(ready=ready)

    async def _model_metadata(self, request: Any) -> Any:
        return message("ModelMetadataResponse")(
            **self._service.describe(request.name, request.version)
        )

    async def _infer(self, request: Any) -> Any:
        timeout = request.parameters.get("timeout")
        inferred = await self._service.infer(
            request.model_name,
            request.model_version,
            _inputs(request),
            [output.name for output in request.outputs],
            _value(timeout) if timeout is not None else None,
        )
        outputs = [
            message("InferOutputTensor")(
                name=name, datatype=datatype_of(values.dtype), shape=values.shape
            )
            for name, values in inferred.outputs.items()
        ]
        answer = message("ModelInferResponse")(
            model_name=inferred.model,
            model_version=inferred.version,
            id=request.id,
            outputs=outputs,
            raw_output_contents=list(map(as_bytes, inferred.outputs.values())),
        )
        for name, value in inferred.parameters.items():
            kind = "string_param" if isinstance(value, str) else "double_param"
            setattr(answer.parameters[name], kind, value)
        return answer


class _Unsupported(grpc.GenericRpcHandler):  # type: ignore[misc]  # grpcio has no types
    """Handler for all methods that the server does not implement."""

    def service(self, handler_call_details: Any) -> Any:
        """Return a handler that aborts with UNIMPLEMENTED and names the method."""
        method = handler_call_details.method

        async def refuse(_: Any, context: Any) -> None:
            text = f"{method} is not part of the Open Inference Protocol, and not supported"
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)

        return grpc.stream_stream_rpc_method_handler(refuse)


def _inputs(request: Any) -> list[RequestTensor]:
    """Return a request's inputs, whose data is in `raw_input_contents` or in each tensor's `contents`.

    Raises:
        InferenceRefusedError: The number of raw contents differs from the number of inputs.
    """
    raw = request.raw_input_contents
    if raw and len(raw) != len(request.inputs):
        text = f"{len(request.inputs)} inputs, but raw contents for {len(raw)}"
        raise InferenceRefusedError(InferenceErrorCode.INVALID, text)
    return [
        RequestTensor(
            tensor.name,
            tensor.datatype,
            tuple(tensor.shape[: DIMENSIONS_MAX + 1]),
            raw[index] if raw else getattr(tensor.contents, _field(tensor.datatype)),
        )
        for index, tensor in enumerate(request.inputs)
    ]


def _field(datatype: str) -> str:
    """Return the contents field of a datatype. Any field will do for an unknown type, which is refused later."""
    return CONTENTS.get(datatype, "fp32_contents")


def _value(parameter: Any) -> Any:
    return getattr(parameter, parameter.WhichOneof("parameter_choice") or "string_param")
