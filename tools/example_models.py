"""Writes the models of `deploy/example`: logistic regressions with chosen weights, which are not trained."""

from pathlib import Path
from typing import Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tools.tflite_builder import Builder

FOLDER: Final = Path(__file__).parents[1] / "deploy" / "example"
VERSIONS: Final = {1: (4.0, 0.0, -8.0), 2: (2.0, 1.0, -8.0)}
"""The weights of RMS and peak, and the bias. Version 2 also weighs the peak, and warns earlier."""


def wear_model(rms: float, peak: float, bias: float) -> bytes:
    """Return a `.tflite` file with the input `vibration` and the output `wear`."""
    builder = Builder()
    vibration = builder.tensor("vibration", (1, 2), np.float32)
    weights = builder.tensor("weights", (1, 2), np.float32, data=np.array([[rms, peak]]))
    biases = builder.tensor("bias", (1,), np.float32, data=np.array([bias]))
    logit, wear = (builder.tensor(name, (1, 1), np.float32) for name in ("logit", "wear"))
    builder.operator(schema.BuiltinOperator.FULLY_CONNECTED, [vibration, weights, biases], [logit])
    builder.operator(schema.BuiltinOperator.LOGISTIC, [logit], [wear])
    return builder.finish([vibration], [wear])


if __name__ == "__main__":
    for version, parameters in VERSIONS.items():
        (FOLDER / f"wear-{version}.tflite").write_bytes(wear_model(*parameters))
