"""Compiles what every message passes through to machine code, with mypyc: a build hook of the wheel.

Compiled are the mesh's core and the way of a message through broker and turn, where a device spends its time. They are
typed to the last line for mypy anyway, and stay what is read, run and tested by default; nothing is written twice. Left
out is what msgspec reads the annotations of, since compiled classes have none.

Runs where HATCH_BUILD_HOOK_ENABLE_CUSTOM=true is set, as `make wheels` does. Needs a C compiler, Python's headers and
memory: 0.6 GB for mypyc, and 0.25 GB for each compiler that runs beside it (measured). If the compiler fails, its
messages are shown and no wheel is built.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from mypyc.build import mypycify
from setuptools import Distribution

__all__ = ["CompiledHook"]

MESSAGE_PATH: Final = (
    "flockmq/broker/embedded/connection.py",
    "flockmq/broker/embedded/queues/in_flight.py",
    "flockmq/broker/embedded/queues/queued_message.py",
    "flockmq/broker/embedded/queues/replies.py",
    "flockmq/broker/embedded/sessions/client_publisher.py",
    "flockmq/broker/embedded/sessions/router.py",
    "flockmq/broker/embedded/sessions/session.py",
    "flockmq/broker/embedded/sessions/session_journal.py",
    "flockmq/broker/embedded/sessions/trie.py",
    "flockmq/broker/embedded/sessions/writes.py",
    "flockmq/broker/embedded/statistics.py",
    "flockmq/broker/embedded/streams/byte_stream.py",
    "flockmq/broker/embedded/streams/time_slices.py",
    "flockmq/broker/mesh/**/*.py",
    "flockmq/broker/mqtt/packets.py",
    "flockmq/broker/mqtt/properties.py",
    "flockmq/broker/publisher.py",
    "flockmq/broker/store/commits.py",
    "flockmq/broker/turn.py",
)
GROUP: Final = 3
"""Modules in one C file. Each file takes the compiler a second for mypyc's runtime; with more modules it needs more
memory (0.34 GB for nine)."""
COMPILER_MB: Final = 250


class CompiledHook(BuildHookInterface[Any]):
    """Puts the compiled modules into the wheel, beside their sources."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile before the wheel is written; an editable one runs its sources."""
        if version == "editable":
            return
        self._built = tempfile.TemporaryDirectory()
        into = Path(self._built.name)
        _compile(_modules(Path(self.root)), into)
        for path in into.rglob("*.so"):
            build_data["force_include"][str(path)] = str(path.relative_to(into))
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Let go of them once it is."""
        del build_data, artifact_path  # hatchling passes them to every hook
        if version != "editable":
            self._built.cleanup()


def _modules(root: Path) -> list[str]:
    found = sorted(path for pattern in MESSAGE_PATH for path in root.glob(pattern))
    return [
        str(path.relative_to(root))
        for path in found
        if path.name != "__init__.py" and "import msgspec" not in path.read_text()
    ]


def _compile(modules: list[str], into: Path) -> None:
    """Compile modules, given by their paths from here, to extension modules that lie alike below `into`."""
    with tempfile.TemporaryDirectory() as scratch:
        # Types were checked before, with everything installed; here most of what is imported is missing.
        checker = ["--config-file=", "--ignore-missing-imports", "--follow-imports=silent"]
        extensions = mypycify(
            [*checker, f"--cache-dir={scratch}", *modules],
            opt_level=os.environ.get("MYPYC_OPT_LEVEL", "2"),  # as mypy's own wheels name it
            debug_level="0",
            separate=[
                (modules[start : start + GROUP], f"flockmq.broker.compiled{start // GROUP}")
                for start in range(0, len(modules), GROUP)
            ],
            target_dir=scratch,
        )
        distribution = Distribution({"name": "flockmq", "ext_modules": extensions})
        build = distribution.get_command_obj("build_ext")
        build.build_lib, build.build_temp = str(into), scratch
        build.parallel = max(1, min(os.cpu_count() or 1, _available_mb() // COMPILER_MB))
        build.ensure_finalized()
        build.run()


def _available_mb() -> int:
    fields = dict(line.split(":") for line in Path("/proc/meminfo").read_text().splitlines())
    return int(fields["MemAvailable"].split()[0]) // 1024
