"""A device's medium is that of the interfaces which its links use."""

import pytest

from flockmq_broker.mesh.link.link_role import NEUTRAL, WIRED, WIRELESS
from flockmq_broker.services.discovery import medium
from flockmq_broker.services.discovery.medium import Medium

INTERFACES = {
    "wlan0": ("pci", "DEVTYPE=wlan", []),
    "wwan0": ("usb", "DEVTYPE=wwan", []),
    "eth0": ("pci", "", []),
    "veth0": ("virtual", "", []),
    "tun0": ("virtual", "", []),
    "wg0": ("virtual", "DEVTYPE=wireguard", []),
    "docker0": ("virtual", "DEVTYPE=bridge", ["veth0"]),
    "bat0": ("virtual", "", ["wlan0"]),
    "br0": ("virtual", "DEVTYPE=bridge", ["bat0", "eth0"]),
    "br1": ("virtual", "DEVTYPE=bridge", ["eth0", "veth0"]),
    "bond0": ("virtual", "DEVTYPE=bond", ["wlan0"]),
    "eth0.5": ("virtual", "DEVTYPE=vlan", ["eth0"]),
}
"""The bus, the uevent and the lower interfaces."""


@pytest.fixture(scope="module")
def sysfs(tmp_path_factory):
    root = tmp_path_factory.mktemp("sys")
    for name, (bus, uevent, lower) in INTERFACES.items():
        (root / bus / name).mkdir(parents=True)
        (root / name).symlink_to(root / bus / name)
        (root / name / "uevent").write_text(f"{uevent}\nINTERFACE={name}\n")
        for each in lower:
            (root / name / f"lower_{each}").symlink_to(root / each)
    return root


@pytest.fixture
def find(sysfs, monkeypatch):
    """Return a function of the interfaces with an address, and of those with a link."""
    device = Medium(sysfs)

    def find(addressed, linked):
        own = {f"own {name}": name for name in addressed.split()}
        monkeypatch.setattr(medium, "interfaces_by_address", lambda: own)
        monkeypatch.setattr(
            medium, "addresses_towards", lambda hosts: own.keys() & {f"own {h}" for h in hosts}
        )
        return device.find(linked.split())

    return find


@pytest.mark.parametrize(
    ("addressed", "linked", "expected"),
    [
        ("wlan0", "wlan0", WIRELESS),
        ("wwan0", "wwan0", WIRELESS),
        ("wlan0 eth0", "eth0", WIRED),
        ("wlan0 eth0 docker0", "wlan0", WIRELESS),
        ("wlan0 eth0", "wlan0 eth0", WIRELESS),
        ("wlan0 tun0", "wlan0", WIRELESS),
        ("wlan0 wg0 docker0", "wg0", WIRELESS),
        ("wlan0 eth0 tun0", "tun0", NEUTRAL),
        ("bat0", "bat0", WIRELESS),
        ("br0", "br0", WIRELESS),
        ("bond0", "bond0", WIRELESS),
        ("br1", "br1", WIRED),
        ("eth0.5", "eth0.5", WIRED),
        ("veth0", "veth0", NEUTRAL),
        ("gone0", "gone0", NEUTRAL),
        ("", "", NEUTRAL),
        ("eth0", "", NEUTRAL),
        ("wlan0", "", WIRELESS),
    ],
)
def test_the_links_decide(find, addressed, linked, expected):
    assert find(addressed, linked) == expected


@pytest.mark.parametrize("linked", ["", "wlan0", "127.0.0.1"])
def test_robot_in_a_dead_spot_stays_wireless(find, linked):
    assert find("wlan0 eth0", "wlan0") == find("eth0", linked) == WIRELESS


def test_device_that_is_unplugged_becomes_wireless(find):
    assert (find("wlan0 eth0", "eth0"), find("wlan0", "wlan0")) == (WIRED, WIRELESS)


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
def test_fleet_on_one_machine_is_wired(sysfs, host):
    assert Medium(sysfs).find([host]) == WIRED
