"""Writes the log in a thread, so that a stalled disk or a pipe that nobody reads does not block the device."""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from collections import deque
from typing import Final, TextIO

from flockmq_agent.contract.text.printable import for_terminal

WAITING_BYTES_MAX: Final = 1024 * 1024
"""Limit on the lines that wait: some thousands. Further ones are dropped, and their number is logged."""
FLUSH_S: Final = 1.0
"""How long a process that ends waits for its log. The value is an estimate."""


class BackgroundLogHandler(logging.Handler):
    """Logs to a stream's file descriptor. It bypasses the stream's buffer, whose lock a blocked write would hold."""

    def __init__(self, stream: TextIO) -> None:
        super().__init__()
        self._stream = stream
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        """The lines that wait, including the one that is being written."""
        self._waiting_bytes = self._dropped = 0
        threading.Thread(target=self._work, name="log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record, or drop it if too many wait."""
        try:
            line = for_terminal(f"{self.format(record)}\n").encode(errors="backslashreplace")
        except Exception:  # noqa: BLE001 - as in every handler, a bad record must not reach the caller
            self.handleError(record)
            return
        with self._changed:
            if self._waiting_bytes > WAITING_BYTES_MAX:
                self._dropped += 1
            else:
                self._lines.append(line)
                self._waiting_bytes += len(line)
                self._changed.notify_all()

    def flush(self) -> None:
        """Wait until all lines are written, for at most FLUSH_S."""
        with self._changed:
            self._changed.wait_for(lambda: not self._lines, FLUSH_S)

    def _work(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                rest = self._lines[0]
            with contextlib.suppress(OSError):  # the disk is full, or the reader has gone
                while rest:
                    rest = rest[os.write(self._stream.fileno(), rest) :]
            with self._changed:
                self._waiting_bytes -= len(self._lines.popleft())
                if self._dropped and not self._lines:
                    text = f"{self._dropped} lines are missing, because the log's file or pipe was blocked"
                    self._dropped = 0
                    self.emit(logging.makeLogRecord({"msg": text, "levelname": "WARNING"}))
                self._changed.notify_all()
