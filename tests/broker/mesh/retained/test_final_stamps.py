"""A corrected clock redates only the values that have never left their device.

In a row a - r - b, all devices have booted without the right time.
"""

import pytest

from sim.network import WALL_MS, Network
from sim.watcher import CrashKind

CUT = [("a", "r")]


def lagging_row():
    network = Network("arb", [("a", "r"), ("r", "b")])
    for name in "arb":
        network.kill(name, disk_lost=True)
        network.set_wall_clock(name, skew_ms=-WALL_MS // 2, synchronised=False)
    for name in "arb":
        network.restart(name)
    network.run(4_000)
    return network


def write(network, name, payload, **options):
    network.publish(name, "job", payload, qos=1, retained=True, **options)
    network.run(1_000)


def get_time(network, name):
    network.set_wall_clock(name, skew_ms=0, synchronised=True)
    network.run(1_000)


def values_after_healing(network, names="arb"):
    network.heal()
    network.run(10_000)
    return {network.retained(name).get("job", b"") for name in names}


@pytest.mark.slow_cases
@pytest.mark.parametrize("corrected", "ar")
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_written_alone", [False, True])
@pytest.mark.parametrize(("old", "new"), [(b"open", b"done"), (b"open", b""), (b"", b"open")])
def test_value_does_not_overtake_its_replacement(old, new, is_written_alone, restarts, corrected):
    """Device b replaces the value and is switched off, so it never corrects its own stamp."""
    network = lagging_row()
    network.partition(CUT * is_written_alone)
    write(network, "a", old)
    assert values_after_healing(network) == {old}
    network.partition(CUT)
    write(network, "b", new)
    network.kill("b")
    if restarts:
        network.kill("a")
        network.restart("a")
    get_time(network, corrected)
    assert values_after_healing(network, "ar") == {new}


def test_stamps_are_final_on_disk_before_anything_is_sent_to_a_new_neighbour():
    network = lagging_row()
    network.partition(CUT)
    write(network, "a", b"open")
    device = network.devices["a"]
    assert "job" in device.disk.boot().write_times
    network.devices["r"].running.link_up("a", network.now_ns)
    device.running.link_up("r", network.now_ns)
    for hello in network.devices["r"].running.frames_to_send("a", 65_536, network.now_ns):
        device.running.receive("r", hello, network.now_ns)
    device.crash, device.crash_before_commit = CrashKind.KILLED, True
    network.turn("a")
    assert not device.disk.boot().write_times


def test_value_that_only_a_program_has_seen_is_redated():
    network = lagging_row()
    network.partition([*CUT, ("r", "b")])
    get_time(network, "b")
    write(network, "b", b"older")
    network.devices["a"].running.act_as_program()
    for payload in b"new", b"newer":
        write(network, "r", payload)
        network.connect(("a", "r"))
        network.run(3_000)
    assert network.retained("a") == {"job": b"newer"}
    assert values_after_healing(network) == {b"newer"}


def test_will_is_redated_with_the_value_that_it_has_replaced():
    network = lagging_row()
    network.partition(CUT)
    get_time(network, "b")
    write(network, "b", b"older")
    write(network, "a", b"online")
    write(network, "a", b"offline", will=7)
    assert values_after_healing(network) == {b"offline"}
