"""A program that sends texts with Triton's client: `triton_texts.py http|grpc PORT MODEL`. Prints what came back.

It runs in an environment of its own (tools/check_tritonclient.sh).
"""

import json
import sys
from importlib import import_module

import numpy as np


def main(protocol, port, model):
    """Send the same texts in each way that the protocol has."""
    kind = import_module(f"tritonclient.{protocol}")
    client = kind.InferenceServerClient(f"127.0.0.1:{port}")
    found = []
    for options in ({}, {"binary_data": False}) if protocol == "http" else ({},):
        tensor = kind.InferInput("x", [1, 2], "BYTES")
        tensor.set_data_from_numpy(np.array([["größe", ""]], object), **options)
        wanted = kind.InferRequestedOutput("y", **options)
        texts = client.infer(model, [tensor], outputs=[wanted]).as_numpy("y").ravel().tolist()
        found.append([text if isinstance(text, str) else text.decode() for text in texts])
    client.close()
    sys.stdout.write(json.dumps(found))


main(*sys.argv[1:])
