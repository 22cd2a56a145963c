"""The code that a simulated device runs: the present one, or an earlier release from the repository's history.

An earlier release is unpacked below `build/releases`, and imported beside the present code under a name of its own,
such as `flockmq_0_4_0`. Only its imports are changed for that.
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

__all__ = ["COMMITS", "EARLIER", "PRESENT", "WITH_AGENT", "Release", "release"]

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
}
EARLIER: Final = "0.2.0", "0.3.0", "0.4.0"
"""The releases whose nodes the fault `upgrade` runs. Release 0.1.0 has amqtt's broker open its sockets."""
WITH_AGENT: Final = tuple(COMMITS)[list(COMMITS).index("0.6.0") :]
"""The releases whose agent can be simulated too, since their packages have the present layout."""
PRESENT: Final = "present"

_ROOT: Final = Path(__file__).parents[2]
_FOLDER: Final = _ROOT / "build" / "releases"


class Release:
    """The modules of one release that the simulation uses."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._prefix = "" if name == PRESENT else f"{_unpacked(name)}."
        self.node = self._module("node.node", "node")
        self.store = self._module("storage.store.state_store", "store.store")
        self.journal = self._module("base.files.journal", "store.journal")
        self.link = self._module("server.links.link", "links.link")
        self.host_lookup = self._module("base.runtime.host_lookup", "runtime.host_lookup")
        self.wall_clock = self._module("base.runtime.wall_clock", "runtime.wall_clock")
        up_to_0_13 = name in list(COMMITS)[: list(COMMITS).index("0.13.0") + 1]
        bridge = "bridge" if up_to_0_13 else "optional.bridge"
        self.bridge = self._module(f"{bridge}.connection", "bridge.bridge")
        self.bridge_filters = self._module(f"{bridge}.filters", "bridge.filters")
        self.bridge_client = self._module(f"{bridge}.client.mqtt_client", "mqtt.client.client")
        self.session = self._module("server.clients.sessions.session", "embedded.sessions.session")
        self.stream = self._module("server.transport.byte_stream", "embedded.streams.byte_stream")
        self.sync = name != "0.2.0" and self._module(
            "storage.store.background_sync", "store.background_sync"
        )
        self.write_thread = name not in EARLIER and self.broker("storage.store.write_thread")
        self.logger = f"{self._prefix}broker" if name in EARLIER else "flockmq"
        self.has_halls_and_leaves = name not in {*EARLIER, "0.6.0"}
        self.has_shared_state = name not in list(COMMITS)[: list(COMMITS).index("0.10.0")]
        """Whether the release knows tables, typed names, shared obstacles and the resets of counters."""
        self.catches_up = name not in list(COMMITS)[: list(COMMITS).index("0.11.0")]
        """Whether a returning device shows the newest obstacles first, and lets operations wait for missed writes."""
        self.has_log = name not in {"0.2.0", "0.3.0"}
        """Whether the release has a delivery log, with which sessions move and bridges keep their backlogs."""

    def broker(self, module: str) -> Any:
        """Return a module of `flockmq_broker`."""
        return import_module(f"{self._prefix}flockmq_broker.{module}")

    def retained_map(self, module: str) -> Any:
        """Return a module of `mesh/retained_map/`, which was in `mesh/retained/` up to release 0.14.0."""
        try:
            return self.broker(f"mesh.retained_map.{module}")
        except ModuleNotFoundError:
            return self.broker(f"mesh.retained.{module}")

    def agent(self, module: str) -> Any:
        """Return a module of `flockmq_agent`."""
        return import_module(f"{self._prefix}flockmq_agent.{module}")

    def _module(self, present: str, earlier: str) -> Any:
        if self.name in EARLIER:
            return import_module(f"{self._prefix}broker.{earlier}")
        return self.broker(present)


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
        paths = ["broker"] + ["flockmq/earlier_names.py", "flockmq/version.py"] * (name != "0.2.0")
        paths += ["agent"] * (name in WITH_AGENT)
        command = ["git", "archive", COMMITS[name], *paths]
        packed = subprocess.run(command, cwd=_ROOT, capture_output=True, check=False)  # noqa: S603 - constants
        if packed.returncode:
            raise ValueError(f"this run needs release {name} from the git history")
        _FOLDER.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_FOLDER) as temporary:
            folder = Path(temporary, package)
            unpack(packed.stdout, folder)
            for path in [*folder.glob("flockmq/*.py"), *folder.glob("*/flockmq_*")]:
                path.rename(folder / path.name)
            (folder / "broker/__init__.py").write_text(
                ""
            )  # it would register earlier names of modules
            for path in folder.rglob("*.py"):
                imports = r"(?m)^(\s*from )(?:flockmq\.|(?=broker\b))"
                text = re.sub(imports, rf"\1{package}.", path.read_text())
                path.write_text(re.sub(r"\b(?=flockmq_(agent|broker)\.)", f"{package}.", text))
            with suppress(OSError):  # another process was faster
                folder.rename(_FOLDER / package)
    if str(_FOLDER) not in sys.path:
        sys.path.append(str(_FOLDER))
    return package
