"""A rover returns to its Wi-Fi, with the real NetworkManager and simulated radios."""

import os
import platform
import re
import shutil
from pathlib import Path

import pytest

from tests.release.deploy.boards import output_of
from tests.support.paths import ROOT


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.skipif(
    os.geteuid() != 0
    or platform.machine() != "x86_64"
    or not all(map(shutil.which, ("cpio", "depmod", "qemu-system-x86_64"))),
    reason="needs root, x86_64, and apt install cpio kmod qemu-system-x86",
)
def test_rover_returns_after_a_broken_handshake_but_not_against_its_users_will(tmp_path):
    card = Path(os.environ.get("BOARDS", tmp_path)) / "radios"
    story = Path(__file__).with_name("wifi_story.sh")
    console = output_of([ROOT / "tools/boot_radios.sh", card, story], errors="replace")
    assert dict(re.findall(r"RESULT (.+): (\w+)", console)) == {
        "start": "barn",
        "access point": "hotspot",
        "device disconnected": "nothing",
        "connection down": "nothing",
        "radio off": "disabled",
        "broken handshake": "barn",
        "broken handshake without the timer": "nothing",
    }, console
