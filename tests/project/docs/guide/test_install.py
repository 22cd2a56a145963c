"""The commands that join machines are pasted in their order, on two machines that only have a cable."""

import re
import shutil

import pytest

from tests.project.docs.pages import commands, edit, invite, running_on, wait_for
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


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2")
def test_devices_on_an_ipv6_network_are_told_the_remedy_and_it_links_them(tmp_path):
    (invitation,) = commands("docs/guide/install.md", "An IPv6 network")
    remedy = 'host = "::"'
    with two_machines(tmp_path) as machines:
        kitchen, cellar = machines
        if "inet6" not in kitchen.shell("ip addr show lo"):
            pytest.skip("this machine has no IPv6")
        for number, machine in enumerate(machines, 5):
            machine.shell(
                f"ip -4 addr flush cable; ip addr add 2001:db8::{number}/64 dev cable nodad"
            )
        kitchen.shell("flockmq fleet init --device kitchen")
        invite(kitchen, invitation, cellar)
        assert "accepted only over IPv4" in kitchen.shell("flockmq doctor")
        with running_on(kitchen, "flockmq run"), running_on(cellar, "flockmq run"):
            for machine, problem in ((kitchen, "can be found"), (cellar, "no link to any")):
                assert remedy in " ".join(wait_for(machine, "flockmq status", problem).split())
        for machine in machines:
            edit(machine.folder / "device.toml", "[tls]\n", f"[tls]\n{remedy}\n")
        assert "accepted only over IPv4" not in kitchen.shell("flockmq doctor")
        with running_on(kitchen, "flockmq run"), running_on(cellar, "flockmq run"):
            kitchen.shell("flockmq pub home/lamp on --retain")
            assert "home/lamp" in cellar.shell("flockmq sub home/lamp -C 1")
