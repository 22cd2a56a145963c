"""A disk on which each small file takes a while to write."""

import time

from flockmq_broker.base.files import secret_file

WRITE_S = 0.2
"""Longer than a stop that waits for no write. Correct code passes with any value."""


def slow_down_writes(monkeypatch):
    """Delay all further writes. Return a list that gets the content of each as it begins."""
    write, begun = secret_file._write_temporary, []

    def write_slowly(path, content, mode):
        begun.append(content)
        # The delay is the fault. No event could end it, since a correct stop waits for this write.
        time.sleep(WRITE_S)
        write(path, content, mode)

    monkeypatch.setattr(secret_file, "_write_temporary", write_slowly)
    return begun
