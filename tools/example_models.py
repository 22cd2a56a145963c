"""Writes the models of the examples in `deploy/`: logistic functions with chosen weights, not trained."""

from pathlib import Path
from typing import Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tools.tflite_builder import Builder

DEPLOY: Final = Path(__file__).parents[1] / "deploy"
WEAR_VERSIONS: Final = {1: (4.0, 0.0, -8.0), 2: (2.0, 1.0, -8.0)}
"""The weights of RMS and peak, and the bias. Version 2 also weighs the peak, and warns earlier."""
DRIVE_VERSIONS: Final = {1: 10, 2: 20}
"""The number of samples at which the rovers are done."""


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


def drive_model(samples_wanted: int) -> bytes:
    """Return a `.tflite` file that gives a rover's `speed` in m/s, and whether the swarm is `done`."""
    builder, operators = Builder(), schema.BuiltinOperator

    def number(name: str) -> int:
        return builder.tensor(name, (1, 1), np.float32)

    def logistic(name: str, weights: tuple[float, ...], bias: float) -> int:
        row = builder.tensor(f"{name}_weights", (1, 4), np.float32, data=np.array([weights]))
        biases = builder.tensor(f"{name}_bias", (1,), np.float32, data=np.array([bias]))
        logit, result = number(f"{name}_logit"), number(name)
        builder.operator(operators.FULLY_CONNECTED, [joined, row, biases], [logit])
        builder.operator(operators.LOGISTIC, [logit], [result])
        return result

    def product(name: str, *factors: int) -> int:
        result, options = number(name), (schema.BuiltinOptions.MulOptions, schema.MulOptionsT())
        builder.operator(operators.MUL, list(factors), [result], options=options)
        return result

    inputs = [number(name) for name in ("rock_m", "tasks", "drivers", "samples")]
    joined = builder.tensor("joined", (1, 4), np.float32)
    along_rows = schema.BuiltinOptions.ConcatenationOptions, schema.ConcatenationOptionsT(axis=1)
    builder.operator(operators.CONCATENATION, inputs, [joined], options=along_rows)
    steep, threshold = 400, samples_wanted - 0.5  # steep enough to give exactly 0 or 1
    done = logistic("done", (0, 0, 0, steep), -steep * threshold)
    busy = logistic("busy", (0, 0, 0, -steep), steep * threshold)
    clear = logistic("clear", (2, 0, 0, 0), -4)  # half the speed 2 m from a rock
    pace = logistic("pace", (0, 0.5, 0.4, 0), -1.5)  # faster with open tasks, and in company
    speed = product("speed", busy, product("cruise", clear, pace))
    return builder.finish(inputs, [speed, done])


def steer_model() -> bytes:
    """Return a `.tflite` file that gives a boat's `speed` in m/s, and repeats its inputs as `seen`."""
    builder, operators = Builder(), schema.BuiltinOperator
    inputs = [
        builder.tensor("buoy", (1, 2), np.float32),
        builder.tensor("fleet", (1, 4), np.float32),
    ]
    seen = builder.tensor("seen", (1, 6), np.float32)
    along_rows = schema.BuiltinOptions.ConcatenationOptions, schema.ConcatenationOptionsT(axis=1)
    builder.operator(operators.CONCATENATION, inputs, [seen], options=along_rows)
    # Slow near a large buoy and with empty batteries, and fast for an urgent target.
    row = np.array([[0.1, -0.5, 0.01, 0.01, 0, 0.3]])
    weights = builder.tensor("weights", (1, 6), np.float32, data=row)
    biases = builder.tensor("bias", (1,), np.float32, data=np.array([-2]))
    logit, speed = (builder.tensor(name, (1, 1), np.float32) for name in ("logit", "speed"))
    builder.operator(operators.FULLY_CONNECTED, [seen, weights, biases], [logit])
    builder.operator(operators.LOGISTIC, [logit], [speed])
    return builder.finish(inputs, [speed, seen])


if __name__ == "__main__":
    for version, parameters in WEAR_VERSIONS.items():
        (DEPLOY / "example" / f"wear-{version}.tflite").write_bytes(wear_model(*parameters))
    for version, samples in DRIVE_VERSIONS.items():
        (DEPLOY / "swarm" / f"drive-{version}.tflite").write_bytes(drive_model(samples))
    (DEPLOY / "harbour" / "steer.tflite").write_bytes(steer_model())
