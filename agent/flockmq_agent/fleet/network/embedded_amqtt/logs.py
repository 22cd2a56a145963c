"""Sets the log level of amqtt's plugins, and bounds the log of their thread.

A plugin may warn about each client or message, often with a traceback.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.node import PLUGINS_LOGGER
from flockmq_broker.api.runtime import TokenBucket, root_reason

if TYPE_CHECKING:
    from collections.abc import Iterable

_LOGGERS: Final = ("amqtt", "asyncio", "flockmq.broker.server.clients.amqtt_port")
_BURST: Final = 20
_LINES_S: Final = 0.1
"""After a burst, the thread logs at most 3 MB a day."""
_CHARACTERS_MAX: Final = 300
_PASSWORD: Final = re.compile(r", password=.*", re.DOTALL)
"""The end of a CONNECT as amqtt's packet logger prints it."""


class PluginLog(logging.Filter):
    """Limits the warnings of the thread that creates it, and makes each one line.

    Args:
        level: The lowest level of the plugins' lines that is shown. With `warning`, the program's levels stay.
        plugins: The dotted paths of the plugins, whose modules may have loggers of their own.
    """

    def __init__(self, level: str = "warning", plugins: Iterable[str] = ()) -> None:
        super().__init__()
        names = [PLUGINS_LOGGER, *(plugin.rpartition(".")[0] for plugin in plugins)]
        loggers = [] if level == "warning" else list(map(logging.getLogger, names))
        self._earlier_levels = {log: log.level for log in loggers}
        for log in loggers:
            log.setLevel(level.upper())
        self.is_muted = False
        """Whether the warnings of libraries are dropped, since the caller reports the failure itself."""
        self._thread = threading.get_ident()
        self._lines = TokenBucket(_BURST, _LINES_S)
        self._skipped = 0
        self._loggers: set[logging.Logger] = set()

    def attach(self) -> None:
        """Filter the loggers that exist by now."""
        names = [
            name for name in list(logging.root.manager.loggerDict) if name.startswith(_LOGGERS)
        ]
        self._loggers |= set(map(logging.getLogger, names))
        for log in self._loggers:
            log.addFilter(self)

    def detach(self) -> None:
        """Undo `attach`, and restore the levels."""
        for log, level in self._earlier_levels.items():
            log.setLevel(level)
        for log in self._loggers:
            log.removeFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether a record is logged, and shorten it."""
        if record.thread != self._thread:
            return True
        if record.levelno < logging.WARNING:
            record.msg, record.args = _PASSWORD.sub("", record.getMessage()), ()
            return record.name != PLUGINS_LOGGER  # the manager has a line for each event
        if self.is_muted and not record.name.startswith(PLUGINS_LOGGER):
            return False
        self._lines.refill(time.monotonic())
        if self._lines.tokens < 1:
            self._skipped += 1
            return False
        self._lines.spend(1)
        text = record.getMessage().partition("\n")[0][:_CHARACTERS_MAX]
        if record.exc_info and record.exc_info[1] is not None:
            text += f": {root_reason(record.exc_info[1])}"
        if self._skipped:
            text += f" ({self._skipped} earlier warnings were left out)"
        record.msg, record.args, record.exc_info, self._skipped = text, (), None, 0
        return True
