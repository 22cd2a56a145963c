"""Restores the winning manifest where another one with the same counter is retained on the topic.

The retained map orders manifests by counter and then by time. Devices order them by counter and then by digest
(`selection.py`). So after two operators used the same counter, the topic may show the manifest that devices do not
run, and a new device would adopt it. Each device that has the winning manifest therefore publishes it again. The
greater digest always replaces the lesser one, so this ends.

A random delay comes first; usually another device publishes within it. The manifest is published again every REPEAT_S
while the losing one is still on the topic.
"""

from __future__ import annotations

import asyncio
from random import random
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["ManifestRestorer", "random_pause_s"]

PAUSE_S: Final = 0.05
"""Maximum delay for each device alive. A publish reaches the others in about this time. Guess."""
REPEAT_S: Final = 60.0
"""Longer than a busy link delays a message. Guess."""


def random_pause_s(others: int) -> float:
    """Return how long to wait whether one of so many other devices publishes the same."""
    return PAUSE_S * (1 + others) * random()  # noqa: S311 - jitter, nothing secret


class ManifestRestorer:
    """Publishes the winning manifest on one topic again.

    Args:
        others: Returns how many other devices are alive.
        publish: Publishes a manifest, exactly as received.
        retained: Returns the payload that is retained on the topic.
    """

    def __init__(
        self,
        others: Callable[[], int],
        publish: Callable[[bytes], None],
        retained: Callable[[], bytes],
    ) -> None:
        self._others = others
        self._publish_manifest = publish
        self._retained = retained
        self._timer: asyncio.TimerHandle | None = None

    def restore(self, payload: bytes, lesser: bytes) -> None:
        """Publish this manifest after a delay, if the lesser one is still on the topic by then."""
        self._later(random_pause_s(self._others()), payload, lesser)

    def close(self) -> None:
        """Cancel the next publish."""
        if self._timer is not None:
            self._timer.cancel()

    def _later(self, pause_s: float, payload: bytes, lesser: bytes) -> None:
        self.close()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(pause_s, self._publish, payload, lesser)

    def _publish(self, payload: bytes, lesser: bytes) -> None:
        if self._retained() == lesser:
            self._publish_manifest(payload)
            self._later(REPEAT_S, payload, lesser)
