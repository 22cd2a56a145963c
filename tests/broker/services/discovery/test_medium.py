"""A device finds out from its network interface whether it is wireless."""

import pytest

from flockmq_broker.services.discovery.medium import is_wireless

HEAD = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n"
TYPES = {"wlan0": "DEVTYPE=wlan\n", "wwan0": "DEVTYPE=wwan\n", "eth0": "", "lo": ""}


def machine(root, defaults, subnets):
    """Write the files of a machine with default routes, in the order of their metrics, and routes to subnets."""
    rows = [(name, 100 + 500 * at, "00000000") for at, name in enumerate(defaults)][::-1]
    rows += [(name, 0, "00FFFFFF") for name in subnets]
    (root / "proc/net").mkdir(parents=True)
    lines = [
        f"{name}\t0\t0\t0003\t0\t0\t{metric}\t{mask}\t0\t0\t0\n" for name, metric, mask in rows
    ]
    (root / "proc/net/route").write_text(HEAD + "".join(lines))
    for name, kind in TYPES.items():
        (root / "sys/class/net" / name).mkdir(parents=True)
        (root / "sys/class/net" / name / "uevent").write_text(f"{kind}INTERFACE={name}\n")
    return root


@pytest.mark.parametrize(
    ("defaults", "subnets", "expected"),
    [
        (["wlan0"], ["wlan0", "eth0"], True),
        (["wwan0"], [], True),
        (["eth0", "wlan0"], ["wlan0", "eth0"], False),
        ([], ["wlan0"], True),
        ([], ["wlan0", "eth0"], False),
        ([], [], False),
        (["gone0"], [], False),
    ],
)
def test_the_preferred_route_decides(tmp_path, defaults, subnets, expected):
    assert is_wireless("0.0.0.0", machine(tmp_path, defaults, subnets)) is expected


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "localhost"])
def test_loopback_is_wired_on_a_wireless_machine(tmp_path, host):
    assert not is_wireless(host, machine(tmp_path, ["wlan0"], []))


def test_system_without_these_files_is_wired(tmp_path):
    assert not is_wireless("0.0.0.0", tmp_path)
