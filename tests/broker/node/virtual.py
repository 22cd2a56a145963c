"""Runs code that only reads its event loop's clock on virtual time. `flockmq.testing.run` changes all clocks."""

import asyncio

from flockmq.testing.virtual_time import VirtualLoop


def run(coroutine):
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(coroutine)
