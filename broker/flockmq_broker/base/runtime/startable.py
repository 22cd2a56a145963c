"""Lets objects that are started and stopped be used with `async with`."""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from typing import Self


class Startable(ABC):
    """Starts when an `async with` block begins, and stops when it ends. After a failed start, it stops at once."""

    @abstractmethod
    async def start(self) -> None:
        """Start."""

    @abstractmethod
    async def stop(self) -> None:
        """Stop."""

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


def warn_not_started(name: str, what: str) -> None:
    """Warn that an operation is waiting for `start`."""
    text = f"{name} has not started, so {what} waits; call `start`, or use `async with`"
    warnings.warn(text, RuntimeWarning, stacklevel=3)
