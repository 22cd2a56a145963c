"""The code that a simulated device runs: the present one, or the last release from the repository's history.

The release is unpacked below `build/imported-releases`, and imported beside the present code under a name of its
own, such as `flockmq_0_16_0`. Only its imports are changed for that.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from bench.common.archives import unpack

__all__ = ["COMMITS", "LAST", "PRESENT", "Release", "release"]

COMMITS: Final = {
    "0.1.0": "072a2fe",
    "0.2.0": "b13fdecb",
    "0.3.0": "04adbcca",
    "0.4.0": "29c0f1a6",
    "0.5.0": "7f30d77b",
    "0.6.0": "7b381282",
    "0.7.0": "b2876591",
    "0.8.0": "2eb724d3",
    "0.9.0": "46697399",
    "0.10.0": "f8f71ba1",
    "0.11.0": "dbbe5ae3",
    "0.12.0": "723fd3a9",
    "0.13.0": "a4f980e1",
    "0.14.0": "a07f397a",
    "0.15.0": "49851433",
    "0.16.0": "4a7c2351",
    "0.17.0": "2cf3cd21",
}
"""The commit of each release. Tests and benchmarks take its code from there."""
LAST: Final = [*COMMITS][-1]
PRESENT: Final = "present"

_ROOT: Final = Path(__file__).parents[2]
_FOLDER: Final = _ROOT / "build" / "imported-releases"
_MODULE_NAME: Final = re.compile(
    r'\b(?=flockmq_(agent|broker)\.)|(?<=from )(?=flockmq\.)|(?<=")(?=flockmq\.features\.)'
)
"""Matches the start of a module's name in an import, or in a table of parts that are imported later."""


class Release:
    """The modules of one release that the simulation uses."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._prefix = "" if name == PRESENT else f"{_unpacked(name)}."
        self.node = self.broker("node.node")
        self.store = self.broker("storage.store.state_store")
        self.journal = self.broker("base.files.journal")
        self.link = self.broker("server.links.link")
        self.host_lookup = self.broker("base.runtime.host_lookup")
        self.wall_clock = self.broker("base.runtime.wall_clock")
        self.bridge = self.broker("optional.bridge.connection")
        self.bridge_filters = self.broker("optional.bridge.filters")
        self.bridge_client = self.broker("optional.bridge.client.mqtt_client")
        self.session = self.broker("server.clients.sessions.session")
        self.stream = self.broker("server.transport.byte_stream")
        self.sync = self.broker("storage.store.background_sync")
        self.write_thread = self.broker("storage.store.write_thread")

    def broker(self, module: str) -> Any:
        """Return a module of `flockmq_broker`."""
        return import_module(f"{self._prefix}flockmq_broker.{module}")

    def agent(self, module: str) -> Any:
        """Return a module of `flockmq_agent`."""
        return import_module(f"{self._prefix}flockmq_agent.{module}")

    def models(self, module: str) -> Any:
        """Return a module of `flockmq.models`."""
        return import_module(f"{self._prefix}flockmq.models.{module}")

    def device_class(self) -> Any:
        """Return the class `Device`."""
        return import_module(f"{self._prefix}flockmq.device").Device


@cache
def release(name: str) -> Release:
    """Return a release.

    Raises:
        ValueError: The repository's history is not there.
    """
    return Release(name)


def _unpacked(name: str) -> str:
    """Make a release importable, and return the name of its package."""
    package = f"flockmq_{name.replace('.', '_')}"
    if not (_FOLDER / package).is_dir():
        command = ["git", "archive", COMMITS[name], "agent", "broker", "flockmq"]
        packed = subprocess.run(command, cwd=_ROOT, capture_output=True, check=False)  # noqa: S603 - constants
        if packed.returncode:
            raise ValueError(f"this run needs release {name} from the git history")
        _FOLDER.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_FOLDER) as temporary:
            folder = Path(temporary, package)
            unpack(packed.stdout, folder)
            for path in [*folder.glob("*/flockmq_*")]:
                path.rename(folder / path.name)
            for path in folder.rglob("*.py"):
                path.write_text(_MODULE_NAME.sub(f"{package}.", path.read_text()))
            with suppress(OSError):  # another process was faster
                folder.rename(_FOLDER / package)
    if str(_FOLDER) not in sys.path:
        sys.path.append(str(_FOLDER))
    return package
