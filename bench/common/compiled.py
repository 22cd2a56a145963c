"""Locates the build of flockmq with a compiled message path (`tools/compiled.py`), measured as a separate system.

The build is the output of `make compiled`. It is skipped if it was made from other sources than the current ones.
"""

from __future__ import annotations

import filecmp
import sysconfig
from typing import Final

from bench.common.checkouts import MEASURED

__all__ = ["COMPILED", "missing"]

COMPILED: Final = MEASURED / ".compiled"


def missing() -> str | None:
    """Return why the compiled version cannot take part, or None if it can."""
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    if not any(COMPILED.glob(f"flockmq_broker/mesh/*{suffix}")):
        return "not built for this Python: run make compiled"
    for folder in (MEASURED / "agent", MEASURED / "broker"):
        for source in folder.rglob("*.py"):
            copy = COMPILED / source.relative_to(folder)
            if not copy.exists() or not filecmp.cmp(source, copy, shallow=False):
                return "built from other sources: run make compiled"
    return None
