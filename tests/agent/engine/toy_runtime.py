"""The runtime of an imagined accelerator. Its files are `TOY1` and a matrix in JSON."""

import json
import os

import numpy as np

from flockmq_agent.core.interfaces.backend import Backend, Runtime, RuntimeUnavailable, TensorInfo


class ToyBackend(Backend):
    plain = True

    def __init__(self, model, _num_threads):
        self._matrix = np.float32(json.loads(model[4:]))
        self.inputs = (TensorInfo((1, self._matrix.shape[0]), "float32", name="x"),)
        self.outputs = (TensorInfo((1, self._matrix.shape[1]), "float32", name="scores"),)

    def tensor_names(self):
        return [("x", "scores")]

    def run(self, arrays):
        return [arrays[0] @ self._matrix]


def find_runtime():
    if "TOY_IS_UNPLUGGED" in os.environ:
        raise RuntimeUnavailable("no toy is plugged in")
    return Runtime("toy-runtime", ToyBackend)
