"""The rate limit of the log, and its format."""

import logging
import os
import re

import pytest

from flockmq.cli.commands.run import serve
from flockmq.cli.commands.run.log_rate import LINES_MAX, WINDOW_S, LogRateLimit


@pytest.fixture
def log():
    """A logger, its lines, and a clock that the test sets."""

    class Lines(logging.Handler):
        def emit(self, record):
            lines.append(record.getMessage())

    lines, clock = [], [100.0]
    handler = Lines()
    handler.addFilter(LogRateLimit(lambda: clock[0]))
    logger = logging.getLogger("test of the log rate")
    logger.addHandler(handler)
    yield logger, lines, clock
    logger.removeHandler(handler)


def test_lines_of_each_kind_are_limited_per_minute(log):
    logger, lines, clock = log

    def flood(count):
        for number in range(count):
            logger.warning("stranger %d", number)

    flood(LINES_MAX + 1_000)
    logger.warning("another kind")
    assert lines == [f"stranger {number}" for number in range(LINES_MAX)] + ["another kind"]
    clock[0] += WINDOW_S
    flood(2)
    assert lines[-2:] == ["stranger 0 (1000 similar lines were not logged)", "stranger 1"]


def test_errors_are_always_written(log):
    logger, lines, _ = log
    for _ in range(LINES_MAX * 2):
        logger.error("the disk is full")
    assert len(lines) == LINES_MAX * 2


def test_device_limits_its_log(monkeypatch):
    root = logging.getLogger()
    monkeypatch.setattr(root, "handlers", [])
    serve.set_up_logging()
    assert [type(one) for handler in root.handlers for one in handler.filters] == [LogRateLimit]


def test_log_of_others_in_the_same_process_is_not_limited(monkeypatch):
    """Else a test would miss lines, depending on how many others were logged in that minute."""
    root, other = logging.getLogger(), logging.NullHandler()
    monkeypatch.setattr(root, "handlers", [other])
    serve.set_up_logging()
    assert (root.handlers, other.filters) == ([other], [])


def test_lines_have_a_time_except_in_the_journal(monkeypatch, tmp_path):
    root = logging.getLogger()
    with (tmp_path / "journal").open("w") as journal:
        monkeypatch.setattr("sys.stderr", journal)
        file = os.fstat(journal.fileno())
        for stream, form in (
            (f"{file.st_dev}:{file.st_ino}", r"WARNING here\n"),
            (f"{file.st_dev}:{file.st_ino + 1}", r"\d{4}-.* WARNING here\n"),
        ):
            monkeypatch.setenv("JOURNAL_STREAM", stream)
            monkeypatch.setattr(root, "handlers", [])
            serve.set_up_logging()
            root.warning("here")
            root.handlers[0].flush()
            line = (tmp_path / "journal").read_text().splitlines(keepends=True)[-1]
            assert re.fullmatch(form, line)
