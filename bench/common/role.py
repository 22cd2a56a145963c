"""Runs one role of a benchmark: `python -m bench.common.role module:Class`, controlled through standard input.

Each request names a public coroutine of the class, and its answer is JSON. The role ends when its input does, so it
cannot outlive the benchmark. All roles run on uvloop if it exists, as devices do, whatever system they belong to.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import logging
import os
import sys
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.base.runtime.event_loop import loop_factory
from flockmq_broker.base.runtime.garbage_collector import tune_gc

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

__all__ = ["BenchRole", "main"]

logger = logging.getLogger(__name__)

CLOSE_S: Final = 4.0
LINE_BYTES_MAX: Final = 64 * 1024 * 1024


class BenchRole:
    """Base class of roles. Requests are its coroutines; `open` comes first."""

    open: Callable[..., Awaitable[Any]]
    """Starts the role; takes its settings."""

    async def close(self) -> None:
        """Clean up."""


async def _serve(role: BenchRole, answers: int) -> None:
    reader = asyncio.StreamReader(limit=LINE_BYTES_MAX)
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin.buffer)
    while line := await reader.readline():
        verb, arguments = json.loads(line)
        try:
            answer = {"value": await getattr(role, verb)(**arguments)}
            if verb == "open":
                tune_gc()  # as `flockmq run` does; every Python role gets it
        except Exception as error:
            logger.exception("%s failed", verb)
            answer = {"problem": f"{type(error).__name__}: {error}"}
        data = json.dumps(answer).encode() + b"\n"
        while data:
            data = data[os.write(answers, data) :]
    async with asyncio.timeout(CLOSE_S):
        await role.close()


def main() -> None:
    """Run the role named on the command line."""
    answers = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    logging.basicConfig(level=logging.WARNING)
    module, _, name = sys.argv[1].partition(":")
    role: BenchRole = getattr(importlib.import_module(module), name)()
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_serve(role, answers))


if __name__ == "__main__":
    main()
