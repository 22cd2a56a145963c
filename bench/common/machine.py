"""Describes the machine of a measurement. Facts that cannot be found are left out.

Virtual machines of the same type differ by a factor of two from hour to hour with the load of their host, so the speed
of Python is measured too, as the time of a reference loop with a million empty rounds.
"""

from __future__ import annotations

import os
import platform
import subprocess
import timeit
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final

from bench.common.processes import program
from flockmq.version import VERSION

__all__ = ["facts", "version_of"]

_PACKAGES: Final = ("uvloop", "msgspec", "paho-mqtt", "aiomqtt", "eclipse-zenoh", "nats-py")
_PROGRAMS: Final = {"mosquitto": ("-h",), "nats-server": ("-v",)}


def facts() -> dict[str, float | int | str | bool | None]:
    """Return CPU, memory, system, and the versions of all participants."""
    found: dict[str, float | int | str | bool | None] = {
        "flockmq": VERSION,
        "processor": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gb": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
        "kernel": platform.release().partition("-")[0],
        "python": platform.python_version(),
        "load_before": round(os.getloadavg()[0], 2),
        "million_rounds_ms": round(min(timeit.repeat(number=1_000_000, repeat=5)) * 1e3, 1),
    }
    for package in _PACKAGES:
        try:
            found[package] = version(package)
        except PackageNotFoundError:
            found[package] = "not installed"
    for name in _PROGRAMS:
        found[name] = version_of(name)
    return found


def _cpu_model() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.machine()
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.machine()


def version_of(name: str) -> str:
    """Return the version of Mosquitto or nats-server, or that it is not installed."""
    path = program(name)
    if path is None:
        return "not installed"
    shown = subprocess.run(
        [path, *_PROGRAMS[name]], capture_output=True, text=True, check=False, timeout=10
    )
    words = (shown.stdout or shown.stderr).splitlines()
    return words[0].rpartition(" ")[2] if words else "installed"
