"""Trains models with scikit-learn and exports them: `sklearn_program.py FOLDER`. Prints readings for them as JSON.

It runs in an environment of its own (tools/check_sklearn.sh).
"""

import json
import sys
from pathlib import Path

import numpy as np
import pandas as pd
from skl2onnx import to_onnx
from sklearn.compose import make_column_transformer
from sklearn.ensemble import IsolationForest
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, OrdinalEncoder, StandardScaler

ROWS, WINDOW = 1_000, 16
OPSETS = {"": 17, "ai.onnx.ml": 3}


def doors(random):
    """Return a pipeline for text and numbers, and a table."""
    table = pd.DataFrame(
        {
            "state": random.choice(["open", "closed", "tilted"], ROWS),
            "room": random.choice(["hall", "cellar", "größe"], ROWS),
            "weekday": random.integers(1, 8, ROWS),
            "celsius": random.normal(19, 4, ROWS).astype("float32"),
            "ppm": random.normal(500, 90, ROWS).astype("float32"),
        }
    )
    wasted = np.where((table.state != "closed") & (table.celsius < 20), "wasted", "fine")
    columns = make_column_transformer(
        (OneHotEncoder(), ["state"]),
        (OrdinalEncoder(), ["room"]),
        (OneHotEncoder(), ["weekday"]),
        (StandardScaler(), ["celsius", "ppm"]),
    )
    return make_pipeline(columns, LogisticRegression()).fit(table, wasted), table


def vibrations(random):
    """Return an IsolationForest for windows of two values, and readings."""
    values = random.normal(0, 1, (ROWS + WINDOW - 1, 2)).astype("float32")
    values[::100] *= 9
    windows = np.stack([values[at : at + WINDOW].ravel() for at in range(ROWS)])
    model = IsolationForest(n_estimators=20, contamination=0.1, random_state=1).fit(windows)
    return model, windows, pd.DataFrame(values, columns=["x", "y"])


def main():
    """Write both models, and print their readings."""
    folder, random = Path(sys.argv[1]), np.random.default_rng(1)
    pipeline, table = doors(random)
    forest, windows, values = vibrations(random)
    for name, model, first in (("door", pipeline, table[:1]), ("pump", forest, windows[:1])):
        exported = to_onnx(model, first, target_opset=OPSETS)
        (folder / f"{name}.onnx").write_bytes(exported.SerializeToString())
    readings = {"door": table, "pump": values}
    json.dump({name: each.to_dict("records") for name, each in readings.items()}, sys.stdout)


main()
