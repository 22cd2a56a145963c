"""A transient progress line on standard error, for operations that take longer than a second.

The line is shown only if standard error is a terminal. Callers must print nothing else while it is active.
"""

from __future__ import annotations

import sys
import threading
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, TextIO

from flockmq.cli.output.text import printable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from rich.console import RenderableType
    from rich.live import Live

SHOWN_AFTER_S: Final = 1.0
UPDATES_PER_S: Final = 4.0
BAR_COLUMNS: Final = 20


@contextmanager
def waiting(text: str | Callable[[], str], stream: TextIO | None = None) -> Iterator[None]:
    """Show a text during an operation of unknown duration; see `progress`."""
    with progress(lambda: (text if isinstance(text, str) else text(), None), stream):
        yield


@contextmanager
def progress(
    describe: Callable[[], tuple[str, float | None]], stream: TextIO | None = None
) -> Iterator[None]:
    """Show the progress of an operation.

    Args:
        describe: Returns a text and the completed fraction, from 0 to 1 or None if unknown. Called from another thread.
        stream: The real standard error, if `sys.stderr` is currently redirected.
    """
    stream = stream or sys.stderr
    if not stream.isatty():
        yield
        return
    line = _Line(describe, stream)
    timer = threading.Timer(SHOWN_AFTER_S, line.show)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()
        line.remove()


class _Line:
    """The progress line on the terminal."""

    def __init__(self, describe: Callable[[], tuple[str, float | None]], stream: TextIO) -> None:
        self._describe = describe
        self._stream = stream
        self._began_s = time.monotonic()
        self._live: Live | None = None

    def show(self) -> None:
        """Show the line until it is removed."""
        from rich.console import Console  # noqa: PLC0415 - most commands end before they need rich
        from rich.live import Live  # noqa: PLC0415 - most commands end before they need rich

        self._live = Live(
            console=Console(file=self._stream),
            get_renderable=self._render,
            refresh_per_second=UPDATES_PER_S,
            transient=True,
            redirect_stdout=False,  # rich would redirect standard output to standard error
            redirect_stderr=False,
        )
        self._live.start(refresh=True)

    def remove(self) -> None:
        """Remove the line, if it is shown."""
        if self._live is not None:
            self._live.stop()

    def _render(self) -> RenderableType:
        from rich.progress_bar import ProgressBar  # noqa: PLC0415 - most commands end before they need rich
        from rich.table import Table  # noqa: PLC0415 - most commands end before they need rich
        from rich.text import Text  # noqa: PLC0415 - most commands end before they need rich

        text, fraction = self._describe()
        elapsed_s = time.monotonic() - self._began_s
        row: list[RenderableType] = [Text(printable(text))]
        if fraction is None:
            row.append(f"{elapsed_s:.0f} s")
        else:
            row.append(ProgressBar(total=1.0, completed=fraction, width=BAR_COLUMNS))
            row.append(f"{fraction:.0%}")
            if fraction:
                row.append(f"{elapsed_s * (1 - fraction) / fraction:.0f} s left")
        line = Table.grid(padding=(0, 1))
        for _ in row:
            line.add_column(no_wrap=True)
        line.add_row(*row)
        return line
