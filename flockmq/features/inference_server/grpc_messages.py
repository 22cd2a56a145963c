"""Protobuf messages of the Open Inference Protocol, built from a table instead of generated code.

Source: the Open Inference Protocol's `GRPCInferenceService`, with the two kinds of parameters that Triton adds.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.limits import FIELDS_MAX, PARSED_BYTES_MAX
from flockmq_agent.engine.runtimes.protobuf import read_varint

PACKAGE: Final = "inference"
SERVICE: Final = f"{PACKAGE}.GRPCInferenceService"

_Field = descriptor_pb2.FieldDescriptorProto
_RAW_INPUTS: Final = 7
"""The field number of `raw_input_contents` in ModelInferRequest."""
_TYPES: Final = {
    "bool": _Field.TYPE_BOOL,
    "int32": _Field.TYPE_INT32,
    "int64": _Field.TYPE_INT64,
    "uint32": _Field.TYPE_UINT32,
    "uint64": _Field.TYPE_UINT64,
    "float": _Field.TYPE_FLOAT,
    "double": _Field.TYPE_DOUBLE,
    "string": _Field.TYPE_STRING,
    "bytes": _Field.TYPE_BYTES,
}
_PARAMETERS: Final = "map parameters InferParameter"
_TENSOR: Final = ("string name", "string datatype", "*int64 shape")
_MESSAGES: Final[dict[str, tuple[str, ...]]] = {
    "ServerLiveRequest": (),
    "ServerLiveResponse": ("bool live",),
    "ServerReadyRequest": (),
    "ServerReadyResponse": ("bool ready",),
    "ModelReadyRequest": ("string name", "string version"),
    "ModelReadyResponse": ("bool ready",),
    "ServerMetadataRequest": (),
    "ServerMetadataResponse": ("string name", "string version", "*string extensions"),
    "ModelMetadataRequest": ("string name", "string version"),
    "ModelMetadataResponse": (
        "string name",
        "*string versions",
        "string platform",
        "*TensorMetadata inputs",
        "*TensorMetadata outputs",
    ),
    "TensorMetadata": _TENSOR,
    "InferParameter": (
        "?bool bool_param",
        "?int64 int64_param",
        "?string string_param",
        "?double double_param",
        "?uint64 uint64_param",
    ),
    "InferTensorContents": (
        "*bool bool_contents",
        "*int32 int_contents",
        "*int64 int64_contents",
        "*uint32 uint_contents",
        "*uint64 uint64_contents",
        "*float fp32_contents",
        "*double fp64_contents",
        "*bytes bytes_contents",
    ),
    "InferInputTensor": (*_TENSOR, _PARAMETERS, "InferTensorContents contents"),
    "InferRequestedOutputTensor": ("string name", _PARAMETERS),
    "InferOutputTensor": (*_TENSOR, _PARAMETERS, "InferTensorContents contents"),
    "ModelInferRequest": (
        "string model_name",
        "string model_version",
        "string id",
        _PARAMETERS,
        "*InferInputTensor inputs",
        "*InferRequestedOutputTensor outputs",
        "*bytes raw_input_contents",
    ),
    "ModelInferResponse": (
        "string model_name",
        "string model_version",
        "string id",
        _PARAMETERS,
        "*InferOutputTensor outputs",
        "*bytes raw_output_contents",
    ),
}
"""The fields of each message, numbered in this order. `*` means repeated, `?` oneof, and `map` has string keys."""


def _describe(name: str, fields: tuple[str, ...]) -> descriptor_pb2.DescriptorProto:
    """Return the protobuf descriptor of a message."""
    described = descriptor_pb2.DescriptorProto(name=name)
    for number, text in enumerate(fields, 1):
        kind, *named = text.split()
        label = _Field.LABEL_REPEATED if kind[0] == "*" or kind == "map" else _Field.LABEL_OPTIONAL
        field = described.field.add(name=named[0], number=number, label=label)
        if kind == "map":
            entry = _describe("ParametersEntry", ("string key", f"{named[1]} value"))
            entry.options.map_entry = True
            described.nested_type.append(entry)
            field.type, field.type_name = _Field.TYPE_MESSAGE, f".{PACKAGE}.{name}.{entry.name}"
        elif (type_name := kind.lstrip("*?")) in _TYPES:
            field.type = _TYPES[type_name]
        else:
            field.type, field.type_name = _Field.TYPE_MESSAGE, f".{PACKAGE}.{type_name}"
        if kind[0] == "?":
            field.oneof_index = 0
    if any(text[0] == "?" for text in fields):
        described.oneof_decl.add(name="parameter_choice")
    return described


def _classes() -> dict[str, Any]:
    file = descriptor_pb2.FileDescriptorProto(
        name="flockmq/open_inference.proto", package=PACKAGE, syntax="proto3"
    )
    file.message_type.extend(_describe(name, fields) for name, fields in _MESSAGES.items())
    pool = (
        descriptor_pool.DescriptorPool()
    )  # a private pool: the process may have loaded Triton's messages
    pool.Add(file)
    return {
        name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{PACKAGE}.{name}"))
        for name in _MESSAGES
    }


_CLASSES: Final = _classes()


def message(name: str) -> Any:
    """Return the class of a message."""
    return _CLASSES[name]


def read_message(name: str, data: bytes) -> Any:
    """Parse a message from a client.

    Raises:
        InferenceRefusedError: The message is malformed, or would need too much memory.
    """
    try:
        if name == "ModelInferRequest":
            _check_size(data)
        return message(name).FromString(data)
    except (DecodeError, IndexError, ValueError):
        raise InferenceRefusedError(
            InferenceErrorCode.INVALID, f"the {name} cannot be read"
        ) from None


def _check_size(data: bytes) -> None:
    """Limit the size of a request without its raw tensors, since small fields grow many times when parsed.

    Raises:
        InferenceRefusedError: The request is too large.
        IndexError: The request ends inside a varint.
        ValueError: A field is not length-delimited, unlike all of the request's fields in the protocol.
    """
    at = parsed_bytes = fields = 0
    while at < len(data):
        tag, begin = read_varint(data, at)
        if tag & 7 != 2:  # wire type 2 is length-delimited: strings, bytes and messages
            raise ValueError(tag)
        length, begin = read_varint(data, begin)
        if tag >> 3 != _RAW_INPUTS:
            parsed_bytes += length
        fields += 1
        if fields > FIELDS_MAX or parsed_bytes > PARSED_BYTES_MAX:
            most = f"{FIELDS_MAX} fields, and {PARSED_BYTES_MAX} bytes besides raw_input_contents"
            raise InferenceRefusedError(
                InferenceErrorCode.INVALID, f"a request may have at most {most}"
            )
        at = begin + length
