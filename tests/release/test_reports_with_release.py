"""Earlier releases read a track report with the fields that they lack as one that covers nothing."""

import subprocess
import sys

import pytest

from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.floor import Track, TrackReport, Unplaced
from tests.support.releases import environment

READER = """
import sys, msgspec
from flockmq_agent.contract.payloads.floor import TrackReport

report = msgspec.json.decode(sys.argv[1], type=TrackReport)
print(hasattr(report, "unplaced"), report.covers, report.tracks[0].position)
"""


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_release_keeps_the_tracks_of_a_report_with_unplaced_detections(tmp_path, release):
    held = Track("1-a", "person", (1, 2), (0, 0), (0.1, 0, 0.1, 0.1), is_held=True)
    unplaced = Unplaced(((0, 0), (9, 0), (9, 9)), ("person",))
    report = TrackReport("map", 2_500, 200, (held,), is_partial=True, unplaced=unplaced)
    command = [sys.executable, "-P", "-c", READER, encode(report)]
    read = subprocess.check_output(command, env=environment(release, tmp_path), text=True)
    assert read == "False None (1.0, 2.0)\n"
