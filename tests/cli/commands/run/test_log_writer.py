"""A log that cannot be written blocks nobody."""

import logging
import os

import pytest

from flockmq.cli.commands.run.log_writer import WAITING_BYTES_MAX, BackgroundLogHandler


@pytest.mark.slow
def test_lines_wait_for_a_blocked_pipe_and_the_dropped_ones_are_counted():
    ends, count = os.pipe(), 3 * WAITING_BYTES_MAX // 10_000
    with os.fdopen(ends[0]) as reader, os.fdopen(ends[1], "w") as writer:
        handler = BackgroundLogHandler(writer)
        for number in range(count):
            handler.handle(logging.makeLogRecord({"msg": f"{number} {'x' * 10_000}"}))
        numbers = []
        while "lines are missing" not in (line := reader.readline()):
            numbers.append(int(line.split()[0]))
    assert numbers == sorted(set(numbers))
    assert len(numbers) + int(line.split()[0]) == count


def test_names_in_the_log_have_no_escape_characters():
    ends = os.pipe()
    with os.fdopen(ends[0]) as reader, os.fdopen(ends[1], "w") as writer:
        BackgroundLogHandler(writer).handle(logging.makeLogRecord({"msg": "no file \x1b[2J"}))
        assert reader.readline() == "no file \\u001b[2J\n"
