"""A build hook of the wheel that compiles the message path to machine code with mypyc.

The hook compiles the mesh's core and the modules of the broker and the turn that every message passes, where a device
spends its time. These modules are fully typed for mypy anyway, and their Python source remains what is read, run and
tested by default. Modules whose annotations msgspec reads are left out, since compiled classes have none.

The hook runs if HATCH_BUILD_HOOK_ENABLE_CUSTOM=true is set, as by `make wheels`. It needs a C compiler, Python's
headers and memory: 0.6 GB for mypyc, and 0.25 GB for each compiler that runs beside it (measured). If the compiler
fails, its messages are shown and no wheel is built. `pip --verbose` shows the progress.
"""

from __future__ import annotations

import itertools
import os
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from mypyc.build import mypycify
from setuptools import Distribution, Extension
from setuptools._distutils.ccompiler import new_compiler
from setuptools._distutils.sysconfig import customize_compiler
from setuptools.command.build_ext import build_ext

__all__ = ["CompiledHook"]

BROKER: Final = "broker/flockmq_broker"
MESSAGE_PATH: Final = (
    "mesh/**/*.py",
    "mqtt/packets.py",
    "mqtt/properties.py",
    "node/event_handler.py",
    "node/triage.py",
    "node/tick.py",
    "node/publisher.py",
    "node/subscribers.py",
    "node/turn.py",
    "node/turn_schedule.py",
    "server/clients/packet_handlers/acknowledgements.py",
    "server/clients/connection.py",
    "server/clients/queues/in_flight.py",
    "server/clients/queues/queued_message.py",
    "server/clients/queues/replies.py",
    "server/clients/routing/client_publisher.py",
    "server/clients/routing/router.py",
    "server/clients/sessions/session.py",
    "server/clients/sessions/trie.py",
    "server/clients/sessions/writes.py",
    "server/statistics.py",
    "server/transport/byte_stream.py",
    "server/transport/time_slices.py",
    "storage/store/commits.py",
    "storage/store/session_journal.py",
)
GROUP: Final = 3
"""Modules in one C file. With more, the compiler needs more memory (0.34 GB for nine)."""
COMPILER_MB: Final = 250


class CompiledHook(BuildHookInterface[Any]):
    """Puts the compiled modules into the wheel, beside their sources."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile before the wheel is written. An editable install runs its sources instead."""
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
        """Delete the compiled modules once the wheel is written."""
        del build_data, artifact_path  # hatchling passes them to every hook
        if version != "editable":
            self._built.cleanup()


class _BuildWithProgress(build_ext):
    """Builds the extensions, and reports each twentieth of them."""

    def build_extensions(self) -> None:
        self._finished = itertools.count(1)
        super().build_extensions()

    def build_extension(self, ext: Extension) -> None:
        super().build_extension(ext)
        done, total = next(self._finished), len(self.extensions)
        if 20 * done // total > 20 * (done - 1) // total:
            _report(f"compiled {100 * done // total} %")


def _report(step: str) -> None:
    sys.stderr.write(f"flockmq: {step}\n")


def _modules(root: Path) -> list[str]:
    found = sorted(path for pattern in MESSAGE_PATH for path in (root / BROKER).glob(pattern))
    return [
        str(path.relative_to(root))
        for path in found
        if path.name != "__init__.py" and "import msgspec" not in path.read_text()
    ]


def _compile(modules: list[str], into: Path) -> None:
    """Compile modules, given by relative paths, to extension modules in the same layout below `into`."""
    with tempfile.TemporaryDirectory() as scratch:
        # The types were checked before, with all dependencies installed; most of them are missing here.
        checker = ["--config-file=", "--ignore-missing-imports", "--follow-imports=silent"]
        _report(f"translating {len(modules)} modules to C")
        extensions = mypycify(
            [*checker, f"--cache-dir={scratch}", *modules],
            opt_level=os.environ.get("MYPYC_OPT_LEVEL", "2"),  # as in mypy's own wheel build
            debug_level="0",
            separate=[
                (modules[start : start + GROUP], f"flockmq_broker.compiled{start // GROUP}")
                for start in range(0, len(modules), GROUP)
            ],
            target_dir=scratch,
            include_runtime_files=False,
        )
        _share_runtime(extensions, scratch)
        distribution = Distribution({"name": "flockmq", "ext_modules": extensions})
        build = _BuildWithProgress(distribution)
        build.build_lib, build.build_temp = str(into), scratch
        build.parallel = max(1, min(os.cpu_count() or 1, _available_mb() // COMPILER_MB))
        build.ensure_finalized()
        build.run()


def _share_runtime(extensions: list[Extension], scratch: str) -> None:
    """Compile mypyc's runtime once, and link each group with its objects. mypyc would compile it for each group."""
    groups = [each for each in extensions if len(each.sources) > 1]  # the others only load a group
    runtime = sorted(set.intersection(*({*each.sources} for each in groups)))
    compiler = new_compiler()
    customize_compiler(compiler)
    objects = compiler.compile(
        runtime,
        output_dir=scratch,
        include_dirs=[
            *groups[0].include_dirs,
            *map(sysconfig.get_path, ("include", "platinclude")),
        ],
        extra_postargs=groups[0].extra_compile_args,
    )
    for group in groups:
        group.sources = [each for each in group.sources if each not in runtime]
        group.extra_objects = objects


def _available_mb() -> int:
    fields = dict(line.split(":") for line in Path("/proc/meminfo").read_text().splitlines())
    return int(fields["MemAvailable"].split()[0]) // 1024
