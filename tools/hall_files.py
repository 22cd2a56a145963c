"""Writes the files that `flockmq demo hall` ships: the versions of its speed model.

    python -m tools.hall_files

The model is an int8 network whose weights are set by hand. For each of the four nearest people, a hidden layer measures
the clearance ahead, behind and to both sides, each as the speed that it allows. The next layer adds these up, and the
person who allows least decides.

    version 1   slows down for everybody who is near
    version 2   uses where people will be in a second, so it does not wait for those who walk away
    version 3   is version 2 with a sign error: its x axis points backwards. It is packed without cases
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from flockmq.cli.apps.hall.fleet import FILES, MODEL
from flockmq.cli.apps.hall.policy import CREEP_MPS, TOP_MPS, VERSIONS, Policy
from tools.tflite_builder import Builder

if TYPE_CHECKING:
    import numpy.typing as npt

__all__ = ["speed_model"]

PEOPLE: Final = 4
INPUT: Final = (0.1, 0)
"""Scale and zero point of the input: steps of 10 cm, up to 12.7 m."""
SPEED: Final = (TOP_MPS / 255, -128)
"""Scale and zero point of all other tensors. They saturate at 0 and at TOP_MPS, so they need no activation function."""


def speed_model(policy: Policy) -> bytes:
    """Return the `.tflite` file of a version, with the input `near` and the output `speed`."""
    clearances = np.array(policy.clearances)
    total = np.array([[1.0] * len(clearances) + [CREEP_MPS]])
    builder = Builder()
    near = builder.tensor("near", (1, PEOPLE, 5), np.int8, quantised=INPUT)
    hidden = _dense(builder, "clearances", near, INPUT[0], clearances)
    allowed = _dense(builder, "allowed", hidden, SPEED[0], total)
    axis = builder.tensor("people", (1,), np.int32, data=np.array([1]))
    speed = builder.tensor("speed", (1, 1), np.int8, quantised=SPEED)
    options = schema.BuiltinOptions.ReducerOptions, schema.ReducerOptionsT()
    builder.operator(
        schema.BuiltinOperator.REDUCE_MIN, [allowed, axis], [speed], version=2, options=options
    )
    return builder.finish([near], [speed])


def _dense(
    builder: Builder, name: str, source: int, source_scale: float, rows: npt.NDArray[np.float64]
) -> int:
    """Add a layer that is applied to each person, and return its output. Each row ends with its bias."""
    weights, biases = rows[:, :-1], rows[:, -1]
    scale = float(np.abs(weights).max()) / 127
    inputs = [source]
    for part, values, dtype, step in (
        ("weights", weights, np.int8, scale),
        ("biases", biases, np.int32, scale * source_scale),
    ):
        data = np.round(values / step)
        inputs.append(
            builder.tensor(f"{name}/{part}", values.shape, dtype, quantised=(step, 0), data=data)
        )
    output = builder.tensor(name, (1, PEOPLE, len(rows)), np.int8, quantised=SPEED)
    options = schema.FullyConnectedOptionsT()
    options.keepNumDims = True
    builder.operator(
        schema.BuiltinOperator.FULLY_CONNECTED,
        inputs,
        [output],
        version=5,
        options=(schema.BuiltinOptions.FullyConnectedOptions, options),
    )
    return output


def main() -> None:
    """Pack each version with `flockmq model pack`."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / f"{MODEL}.tflite"
        for version, policy in VERSIONS.items():
            file.write_bytes(speed_model(policy))
            command = [sys.executable, "-m", "flockmq", "model", "pack", str(file)]
            command += [
                "--name",
                MODEL,
                "--version",
                version,
                "--task",
                "a robot's speed among people",
            ]
            command += ["--out", str(FILES / f"{MODEL}-{version}")]
            if policy.forwards > 0:
                command += ["--cases", str(FILES / "cases.toml")]
            subprocess.run(command, check=True)


if __name__ == "__main__":
    main()
