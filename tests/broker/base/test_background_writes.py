"""Files that are written in a thread."""

import threading
from unittest.mock import Mock

from flockmq_broker.base.files.background_writes import BackgroundWrites
from tests.support.waiting import DEADLINE_S


async def test_newest_write_follows_a_stalled_one_and_is_repeated_until_it_succeeds():
    resumed, on_error, error = threading.Event(), Mock(), OSError("full")
    writes, newest = BackgroundWrites(on_error), Mock(side_effect=[error, None])
    writes.start("other", lambda: resumed.wait(DEADLINE_S))
    writes.start("file", Mock(side_effect=OSError("outdated")))
    writes.start("file", newest)
    assert not newest.called
    resumed.set()
    for _ in range(3):
        await writes.finish()
        writes.retry()
    assert newest.call_count == 2
    on_error.assert_called_once_with("file", error)
