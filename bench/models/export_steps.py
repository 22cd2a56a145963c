"""The two steps that the benchmark `export` measures, each in a process of its own: an export, and loading its file.

The argument is JSON with either `command` or `load`. The step prints its figures as a line of JSON.
"""

from __future__ import annotations

import json
import re
import sys
import time
from contextlib import redirect_stdout
from pathlib import Path


def export(command: list[str]) -> dict[str, float]:
    """Run `flockmq`, and return the peak memory of this process. Exit if the command fails."""
    from flockmq.cli.start import main  # noqa: PLC0415 - loading a file does not need it

    sys.argv[1:] = command
    try:
        with redirect_stdout(sys.stderr):
            main()
    except SystemExit as stop:
        if stop.code:
            raise
    (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    return {"peak_mb": int(peak_kib) * 1024 / 1e6}


def load(path: Path) -> dict[str, float]:
    """Read an export's frames and labels into arrays, and return their number and the time."""
    import numpy as np  # noqa: PLC0415 - `flockmq` limits its threads before it imports it

    began_s = time.perf_counter()
    if path.suffix == ".npz":
        with np.load(path) as arrays:
            frames, labels = arrays["inputs/image"], arrays["labels/command"]
    else:
        frames, labels = [], []
        with path.open("rb") as file:
            for line in map(json.loads, file):
                frames.append(np.array(line["inputs"]["image"], np.float32))
                labels.append(line["labels"]["command"])
    return {"load_s": time.perf_counter() - began_s, "rows": min(len(frames), len(labels))}


if __name__ == "__main__":
    step = json.loads(sys.argv[1])
    figures = export(step["command"]) if "command" in step else load(Path(step["load"]))
    sys.stdout.write(json.dumps(figures) + "\n")
