"""Full-screen terminal mode for a live view. The terminal is restored however the program ends."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import sys
import termios
import tty
from typing import TYPE_CHECKING, Final

from rich.console import Console

if TYPE_CHECKING:
    from collections.abc import Callable

    from rich.console import RenderableType

KEYS: Final = {
    b"\x1b[A": "up", b"\x1b[B": "down", b"\x1b[C": "right", b"\x1b[D": "left", b"\x1b[Z": "back tab",
    b"\x1b[5~": "page up", b"\x1b[6~": "page down", b"\t": "tab",
}  # fmt: skip
KEY: Final = re.compile(rb"\x1b[\[O][0-9;]*[A-Za-z~]|.", re.DOTALL)
"""Matches one key press: an escape sequence or a single character."""
READ_BYTES: Final = 1_024


class Terminal:
    """The terminal of a live view.

    Args:
        on_key: Called with the name or the character of each key.
        on_resize: Called when the size has changed, or the program resumes after Ctrl-Z.
        on_end: Called with the exit status when a signal ends the program.
    """

    def __init__(
        self,
        on_key: Callable[[str], None],
        on_resize: Callable[[], None],
        on_end: Callable[[int], None],
    ) -> None:
        # COLUMNS and LINES would pin the size, although the window can be resized.
        fixed = {"COLUMNS", "LINES"}
        environment = {name: value for name, value in os.environ.items() if name not in fixed}
        self.console = Console(highlight=False, _environ=environment)
        self._on_key = on_key
        self._on_resize = on_resize
        self._on_end = on_end
        self._is_open = False
        self._keyboard = sys.stdin.fileno() if sys.stdin.isatty() else None
        """File descriptor of the keyboard; None if standard input is not a terminal."""
        self._saved_settings: list[int | list[bytes | int]] | None = None
        """The original terminal settings, to be restored."""

    def open(self) -> None:
        """Enter full-screen mode. Idempotent."""
        if self._is_open:
            return
        self._is_open = True
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, self._on_end, 128 + number)
        loop.add_signal_handler(signal.SIGTSTP, self._pause)
        loop.add_signal_handler(signal.SIGWINCH, self._on_resize)
        if self._keyboard is not None:
            self._saved_settings = termios.tcgetattr(self._keyboard)
            tty.setcbreak(self._keyboard)
            loop.add_reader(self._keyboard, self._read)
        self.console.set_alt_screen(True)
        self.console.show_cursor(show=False)

    def show(self, screen: RenderableType) -> None:
        """Redraw the screen in a single write and without clearing it first, to avoid flicker."""
        if self._is_open:
            self.console.update_screen(screen)

    def close(self) -> None:
        """Restore the terminal. Idempotent."""
        if not self._is_open:
            return
        self._is_open = False
        with contextlib.suppress(OSError):  # the terminal was closed
            self.console.show_cursor(show=True)
            self.console.set_alt_screen(False)
        if self._keyboard is not None and self._saved_settings is not None:
            asyncio.get_running_loop().remove_reader(self._keyboard)
            with contextlib.suppress(termios.error):
                termios.tcsetattr(self._keyboard, termios.TCSAFLUSH, self._saved_settings)

    def _pause(self) -> None:
        """Handle Ctrl-Z: restore the terminal, and suspend the process until the shell resumes it."""
        self.close()
        os.kill(os.getpid(), signal.SIGSTOP)
        self.open()
        self._on_resize()

    def _read(self) -> None:
        assert self._keyboard is not None
        try:
            data = os.read(self._keyboard, READ_BYTES)
        except OSError:
            data = b""
        if not data:  # the terminal was closed
            asyncio.get_running_loop().remove_reader(self._keyboard)
        for key in KEY.findall(data):
            name = KEYS.get(key.replace(b"\x1bO", b"\x1b["))
            self._on_key(name or key.decode("ascii", "replace"))
