"""The shipped traffic as inputs of the forecaster, with their ground truth."""

from __future__ import annotations

import gzip
import json
from typing import TYPE_CHECKING

import numpy as np

from flockmq.features.junctions.features import (
    HISTORY_S,
    HORIZON_S,
    INPUT_SHAPE,
    FeatureWindow,
    JunctionSecond,
)
from flockmq.features.junctions.sensor import shipped_traces

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.interfaces.backend import FloatArray

__all__ = ["windows"]


def windows(every_s: int) -> Iterator[tuple[FloatArray, FloatArray]]:
    """Yield inputs, junction by junction, with the vehicles that stood on each approach at the forecast's time."""
    folder = shipped_traces()
    junctions = json.loads((folder / "network.json").read_bytes())["junctions"]
    upstream = {row["id"]: [side["upstream"] for side in row["approaches"]] for row in junctions}
    seconds = {}
    for name in upstream:
        lines = gzip.decompress((folder / f"{name}.jsonl.gz").read_bytes()).splitlines()
        rows = (json.loads(line) for line in lines)
        seconds[name] = [
            JunctionSecond(*(row[key] for key in JunctionSecond._fields)) for row in rows
        ]
    for name, sides in upstream.items():
        window = FeatureWindow(sides)
        for at_s, own in enumerate(seconds[name][:-HORIZON_S]):
            window.push(at_s, own, {side: seconds[side][at_s] for side in sides if side})
            if at_s >= HISTORY_S and at_s % every_s == 0:
                values = np.empty(INPUT_SHAPE, np.float32)
                window.write_into(values)
                yield values, np.array(seconds[name][at_s + HORIZON_S].standing, np.float32)
