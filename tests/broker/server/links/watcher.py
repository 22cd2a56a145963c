"""An eavesdropper on an encrypted link, which sees the length of each TLS record."""

from typing import NamedTuple

HEAD_BYTES = 5


class Record(NamedTuple):
    """One TLS record."""

    side: int
    """0: from the device that has dialled; 1: from the other one."""
    size_bytes: int


class Watcher:
    """Finds the TLS records in a byte stream by their headers, which are not encrypted."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self._open = [b"", b""]

    def note(self, side: int, data: bytes) -> None:
        """Parse bytes that one side has sent."""
        data = self._open[side] + data
        while len(data) >= HEAD_BYTES:
            size = HEAD_BYTES + int.from_bytes(data[3:HEAD_BYTES])
            if len(data) < size:
                break
            self.records.append(Record(side, size))
            data = data[size:]
        self._open[side] = data
