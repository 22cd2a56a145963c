"""Progress on standard error: only on a terminal, and only of what takes longer than a second."""

import sys

import pytest

from flockmq.cli.output import progress
from tests.support.terminal import in_terminal
from tests.support.waiting import DEADLINE_S

SHOWS = """
import os, sys, threading
from flockmq.cli.output import progress
from flockmq.cli.output.runtime_output import without_info_lines

progress.SHOWN_AFTER_S, longest_s = map(float, sys.argv[1:])

def drawn(answer):
    def describe():
        event.set()
        return answer
    event = threading.Event()
    return describe, event

packing, is_drawn = drawn(("packing", 0.5))
with without_info_lines() as errors, progress.progress(packing, errors):
    os.write(2, b"INFO: noise")
    is_drawn.wait(longest_s)
waiting, is_drawn = drawn("waiting")
with progress.waiting(waiting):
    is_drawn.wait(longest_s)
print("result")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("after_s", "longest_s", "is_shown"), [(0, DEADLINE_S, True), (DEADLINE_S, 0.1, False)]
)
def test_line_appears_if_it_takes_long_and_disappears(after_s, longest_s, is_shown):
    with in_terminal([sys.executable, "-c", SHOWS, after_s, longest_s]) as terminal:
        shown = terminal.read_until("result")
    assert ("packing" in shown) is is_shown
    assert ("waiting" in shown) is is_shown
    assert ("50%" in shown) is is_shown
    assert "noise" not in shown
    *_, last = shown.split("\x1b[2K")  # the line was deleted
    assert "packing" not in last
    assert "waiting" not in last


def test_nothing_is_written_without_a_terminal(capfd, monkeypatch):
    monkeypatch.setattr(progress, "SHOWN_AFTER_S", 0)
    with progress.waiting("waiting"):
        pass
    assert capfd.readouterr() == ("", "")
