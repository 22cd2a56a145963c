"""The commands that join machines are pasted in their order, on two machines that only have a cable."""

import re
import shutil

import pytest

from tests.project.docs.pages import commands, invite, running_on, wait_for
from tests.support.networks import two_machines


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2")
def test_two_machines_are_one_after_five_commands(tmp_path):
    lines = commands("docs/guide/install.md", "Join machines into a fleet")
    init, invitation, enroll, run, subscribe, publish = lines
    with two_machines(tmp_path) as (kitchen, cellar):
        kitchen.shell(init)
        pattern = re.sub(r"[A-Z2-7]{5}", "[A-Z2-7]{5}", re.escape(enroll))
        shown = invite(kitchen, invitation, cellar)
        assert re.fullmatch(pattern.replace(r"192\.0\.2\.5", r"10\.0\.0\.1"), shown)
        with running_on(kitchen, run), running_on(cellar, run):
            kitchen.shell(publish)
            assert "home/lamp" in cellar.shell(f"{subscribe} -C 1")
        with running_on(kitchen, run), running_on(cellar, run):
            assert "home/lamp retained on" in cellar.shell(f"{subscribe} -C 1")
            cellar.shell("flockmq pub home/door open --retain")
            assert "home/door" in kitchen.shell("flockmq sub home/door -C 1")
            wait_for(kitchen, "flockmq status | grep '^cellar '", "up")
        for name in ("device.toml", "identity", "state", "ca"):
            assert (kitchen.folder / name).exists()
