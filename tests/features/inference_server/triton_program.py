"""A program that makes every call of Triton's client: `triton_program.py http|grpc PORT MODEL`. Prints what came back.

It runs in an environment of its own (tools/check_tritonclient.sh).
"""

import json
import sys
import time
from contextlib import suppress
from importlib import import_module

import numpy as np
from tritonclient.utils import InferenceServerException

OUTSIDE = {
    "get_model_config": ["MODEL"],
    "get_model_repository_index": [],
    "load_model": ["MODEL"],
    "unload_model": ["MODEL"],
    "get_inference_statistics": [],
    "get_trace_settings": [],
    "update_trace_settings": ["MODEL", {"trace_rate": "1"}],
    "get_log_settings": [],
    "update_log_settings": [{"log_info": True}],
    "get_system_shared_memory_status": [],
    "register_system_shared_memory": ["region", "/region", 16],
    "unregister_system_shared_memory": [],
    "get_cuda_shared_memory_status": [],
    "register_cuda_shared_memory": ["region", b"aGFuZGxl", 0, 16],
    "unregister_cuda_shared_memory": [],
}
"""Triton's own calls, with arguments."""


def tensor(kind, values, datatype="FP32", **options):
    made = kind.InferInput("input", list(values.shape), datatype)
    made.set_data_from_numpy(values, **options)
    return made


def answers(kind, client, model):
    """Yield the output of each way to send an inference."""
    values = np.float32([[0.1, 0.5, 0.2, 0.9]])
    is_http = kind.__name__.endswith("http")
    yield client.infer(model, [tensor(kind, values)])
    yield client.infer(model, [tensor(kind, values)], request_id="7", timeout=5_000_000, priority=1)
    yield client.infer(model, [tensor(kind, values)], outputs=[kind.InferRequestedOutput("output")])
    yield client.infer(model, [tensor(kind, values.astype(np.float64), "FP64")])
    if not is_http:
        found = []
        client.async_infer(
            model, [tensor(kind, values)], lambda result, error: found.append((result, error))
        )
        while not found:
            time.sleep(0.01)
        assert found[0][1] is None, found[0][1]
        yield found[0][0]
        return
    yield client.infer(model, [tensor(kind, values, binary_data=False)])
    plain = [kind.InferRequestedOutput("output", binary_data=False)]
    yield client.infer(model, [tensor(kind, values)], outputs=plain)
    for packed in ("gzip", "deflate"):
        options = {
            "request_compression_algorithm": packed,
            "response_compression_algorithm": packed,
        }
        yield client.infer(model, [tensor(kind, values)], **options)
    yield client.async_infer(model, [tensor(kind, values)]).get_result()


def refusal(call, *arguments):
    """Return the text of the error that a call ends with."""
    try:
        call(*arguments)
    except InferenceServerException as error:
        return str(error)
    return ""


def streamed(kind, client, model):
    """Return the error of Triton's stream."""
    found = []
    client.start_stream(lambda result, error: found.append(str(error)))
    with suppress(InferenceServerException):  # the stream may have ended already
        client.async_stream_infer(model, [tensor(kind, np.zeros((1, 4), np.float32))])
    while not found:
        time.sleep(0.01)
    client.stop_stream()
    return found[0]


def main(protocol, port, model):
    kind = import_module(f"tritonclient.{protocol}")
    client = kind.InferenceServerClient(f"127.0.0.1:{port}")
    wrong = tensor(kind, np.zeros((1, 5), np.float32))
    found = {
        "live": client.is_server_live(),
        "ready": client.is_server_ready(),
        "model_ready": [client.is_model_ready(name) for name in (model, "nothing")],
        "server": str(client.get_server_metadata()),
        "model": str(client.get_model_metadata(model)),
        "outputs": [answer.as_numpy("output").tolist() for answer in answers(kind, client, model)],
        "wrong": refusal(client.infer, model, [wrong]),
        "outside": {
            name: refusal(getattr(client, name), *(model if a == "MODEL" else a for a in given))
            for name, given in OUTSIDE.items()
        },
    }
    if protocol == "grpc":
        found["outside"]["stream"] = streamed(kind, client, model)
    client.close()
    sys.stdout.write(json.dumps(found))


main(*sys.argv[1:])
