"""A plain rover as a peer of zenoh, with mutual TLS: `python -m bench.team.zenoh_rover NAME FOLDER SETTINGS`."""

from __future__ import annotations

import sys
import time
from importlib import import_module
from pathlib import Path

from bench.team.folder import STEP_S
from bench.team.plain import PlainRover


def main(name: str, folder: str, settings: str) -> None:
    """Drive until the process is ended. `settings` is zenoh's configuration."""
    zenoh = import_module("zenoh")
    with zenoh.open(zenoh.Config.from_json5(settings)) as session:
        publisher = session.declare_publisher(f"team/{name}")
        messages = session.declare_subscriber("team/*")
        rover = PlainRover(name, Path(folder), publisher.put)
        while True:
            while (sample := messages.try_recv()) is not None:
                rover.receive(sample.payload.to_bytes())
            rover.step(time.time())
            time.sleep(STEP_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
