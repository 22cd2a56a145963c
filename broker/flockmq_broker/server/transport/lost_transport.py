"""A stand-in for a lost transport, used until all data that it had received is handled.

A transport may not be used once it has reported its loss. But handling the peer's remaining data may take several time
slices, or wait for a password check. So the stand-in behaves as if the peer had just closed: the stream learns of the
end when it resumes reading. The kernel keeps received data even if the peer's system has reset the connection.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from flockmq_broker.server.transport.tcp_state import LAST_STATE, tcp_state


class LostTransport(asyncio.Transport):
    """Discards writes, and reports the end of the connection once reading is no longer paused.

    Args:
        lost: The transport that is lost.
        on_end: Called from the event loop, perhaps more than once.
    """

    def __init__(self, lost: asyncio.Transport, on_end: Callable[[], None]) -> None:
        super().__init__()
        self._lost = lost
        self._last_state = tcp_state(lost)
        self._on_end = on_end
        self._end: asyncio.Handle | None = None

    def pause_reading(self) -> None:
        """Do not report the end yet."""
        if self._end is not None:
            self._end.cancel()
            self._end = None

    def resume_reading(self) -> None:
        """Report the end in the next turn, unless reading is paused again."""
        if self._end is None:
            self._end = asyncio.get_running_loop().call_soon(self._on_end)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Discard the data."""

    def get_write_buffer_size(self) -> int:
        """Return 0."""
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, since nothing is buffered."""

    def close(self) -> None:
        """Report the end in the next turn, even if data is still unhandled."""
        asyncio.get_running_loop().call_soon(self._on_end)

    def abort(self) -> None:
        """Report the end in the next turn, like `close`."""
        self.close()

    def can_write_eof(self) -> bool:
        """Return False."""
        return False

    def is_closing(self) -> bool:
        """Return True."""
        return True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the lost transport's information, except its socket, whose descriptor may have been reused."""
        if name == LAST_STATE:
            return self._last_state
        return default if name == "socket" else self._lost.get_extra_info(name, default)
