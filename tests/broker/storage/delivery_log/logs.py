"""A delivery log in a state folder, without a node."""

from random import Random

from flockmq_broker.base.errors import StoreFailed
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.storage.delivery_log.log import DeliveryLog
from flockmq_broker.storage.delivery_log.losses import CursorKind
from flockmq_broker.storage.delivery_log.retention import LogCompactor
from flockmq_broker.storage.store.session_journal import SessionChanges
from flockmq_broker.storage.store.state_store import Store


def numbered(number, size=100):
    """Return a payload that cannot be compressed."""
    return b"%08d" % number + Random(number).randbytes(size - 8)


class Stored:
    """A log and its store. Leaving `with` is a kill: there is no last checkpoint."""

    def __init__(self, folder, **options):
        self.store = Store(folder, **options)
        self.store.boot()
        self.log = DeliveryLog(self.store.log)
        self.segments = self.store.log.segments
        self.retained = {}
        self.upkeep = LogCompactor(self.log, self._save, self.commit, self.retained.get)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.store.close()

    def cursor(self, name="r", keep_s=0):
        return self.log.open(CursorKind.BRIDGE, name, keep_s)

    def add(self, numbers, *cursors, size=100):
        for number in numbers:
            entry = LogEntry(0, 0, b"", "t", numbered(number, size), 1, "a", number)
            self.log.append(list(cursors), entry)

    def commit(self):
        """End a turn. Returns whether it is stored."""
        changes = self.log.take()
        try:
            self.store.commit(None, SessionChanges(False, True, [], changes))
        except StoreFailed:
            self.log.entries.put_back(changes)
            return False
        return True

    def checkpoint(self):
        assert self.commit()
        self.store.checkpoint()

    async def _save(self):
        if not self.commit():
            raise StoreFailed("the turn is not stored")
        self.store.sync()


async def drain(cursor):
    """Read all that waits, and return the numbers."""
    numbers = []
    while entries := (await cursor.read(cursor.position)).entries:
        cursor.advance(entries)
        assert all(each.payload == numbered(each.clock, len(each.payload)) for each in entries)
        numbers += [each.clock for each in entries]
    assert (cursor.waiting, cursor.waiting_bytes) == (0, 0)
    return numbers
