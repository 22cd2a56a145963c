"""Hides the informational lines that LiteRT prints when it loads a model.

LiteRT prints them from C++ on standard error, and has no option to turn them off. So standard error is captured
temporarily, and printed afterwards without the lines that begin with "INFO:". If the runtime crashes the process, the
captured output is lost.
"""

from __future__ import annotations

import contextlib
import os
import sys
import tempfile
from typing import TYPE_CHECKING, Final, TextIO

if TYPE_CHECKING:
    from collections.abc import Iterator

STANDARD_ERROR: Final = 2


@contextlib.contextmanager
def without_info_lines() -> Iterator[TextIO]:
    """Filter informational lines out of standard error. Yields the real standard error, for progress output."""
    try:
        file = tempfile.TemporaryFile()  # noqa: SIM115 - closed by `with` below
    except OSError:  # the disk is full, so nothing is filtered
        yield sys.stderr
        return
    with file as collected:
        sys.stderr.flush()
        terminal = os.dup(STANDARD_ERROR)
        os.dup2(collected.fileno(), STANDARD_ERROR)
        try:
            with open(terminal, "w", closefd=False) as errors:
                yield errors
        finally:
            sys.stderr.flush()
            os.dup2(terminal, STANDARD_ERROR)
            os.close(terminal)
            collected.seek(0)
            for line in collected:
                if not line.startswith(b"INFO:"):
                    os.write(STANDARD_ERROR, line)
