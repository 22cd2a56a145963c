"""Rate limit for log lines, per call site.

Lines beyond the limit are only counted, and the next line from that call site reports the count. Errors are always
written.

Without a limit, a client that connects and sends malformed packets causes 50 lines a second from one address. That
fills an SD card within months, and hides every other line. `flockmq status` counts all of these events anyway.
"""

from __future__ import annotations

import logging
from collections import Counter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

LINES_MAX: Final = 20
"""Maximum lines per call site and WINDOW_S. An estimate: a fleet of ten logs about this many when it links up."""
WINDOW_S: Final = 60.0


class LogRateLimit(logging.Filter):
    """Drops log records above the limit; add it to a handler.

    Args:
        clock: Returns monotonic seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        super().__init__()
        self._clock = clock
        self._window_ends_s = 0.0
        self._written: Counter[tuple[str, int]] = Counter()
        self._dropped: Counter[tuple[str, int]] = Counter()

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to write a record, and append the number of records dropped before it at its call site."""
        if record.levelno >= logging.ERROR:
            return True
        now_s = self._clock()
        if now_s >= self._window_ends_s:
            self._window_ends_s = now_s + WINDOW_S
            self._written.clear()
        kind = (record.pathname, record.lineno)
        self._written[kind] += 1
        if self._written[kind] > LINES_MAX:
            self._dropped[kind] += 1
            return False
        dropped = self._dropped.pop(kind, 0)
        if dropped:
            record.msg = f"{record.getMessage()} ({dropped} similar lines were not logged)"
            record.args = ()
        return True
