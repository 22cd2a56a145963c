"""Republishes the winning manifest when a losing one is retained on the topic.

The retained map breaks ties between equal counters by time, but devices break them by digest (`selection.py`). So after
two operators have used the same counter, the topic may retain a manifest that the devices do not run, and a new device
would adopt it. The same holds when a device that was away publishes an old manifest for a revoked device. Each device
that has the winning manifest therefore republishes it. This terminates, because the greater counter and digest always
replace the lesser.

A device first waits for a random delay, within which another device usually publishes. It repeats the publish every
REPEAT_S while the losing manifest is still on the topic.
"""

from __future__ import annotations

import asyncio
from random import SystemRandom
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

PAUSE_S: Final = 0.05
"""Maximum jitter per live device: about the time that a publish needs to reach the other devices. The value is an
estimate, not measured."""
REPEAT_S: Final = 60.0
"""Interval between repeats: longer than a busy link delays a message. The value is an estimate, not measured."""


def random_pause_s(others: int) -> float:
    """Return a random delay in which one of `others` devices may publish first, suppressing duplicates."""
    return PAUSE_S * (1 + others) * SystemRandom().random()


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

    def restore(self, payload: bytes, loser: bytes) -> None:
        """Publish `payload` after a random delay, if the topic still retains the losing manifest by then."""
        self._later(random_pause_s(self._others()), payload, loser)

    def close(self) -> None:
        """Cancel the next publish."""
        if self._timer is not None:
            self._timer.cancel()

    def _later(self, pause_s: float, payload: bytes, loser: bytes) -> None:
        self.close()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(pause_s, self._publish, payload, loser)

    def _publish(self, payload: bytes, loser: bytes) -> None:
        if self._retained() == loser:
            self._publish_manifest(payload)
            self._later(REPEAT_S, payload, loser)
