"""A program does not wait for a new device that is alone, and neither of them takes old messages for new ones."""

import pytest

from sim.network import Network


def link_program(network):
    network.devices["program"].running.act_as_program()
    network.connect(("new", "program"))
    network.run(100)


def joining(network):
    return {name for name, device in network.devices.items() if device.running.joining}


def test_program_joins_a_lone_device_at_once_and_gets_only_later_messages_as_news():
    network = Network(["new", "program"], [])
    network.publish("new", "t", b"old", qos=1)
    network.run(4_000)
    link_program(network)
    assert joining(network) == {"new"}
    network.publish("new", "t", b"from the device", qos=1)
    network.run(100)
    network.publish("program", "t", b"from the program", qos=1)
    network.run(5_000)
    later = [b"from the device", b"from the program"]
    assert network.payloads("program", rebuild=False) == later
    assert network.payloads("new", rebuild=False) == [b"old", *later]
    assert not joining(network)


@pytest.mark.parametrize(("alone_ms", "neighbour"), [(1_000, False), (4_000, True)])
def test_program_waits_while_the_device_may_be_about_to_meet_its_fleet(alone_ms, neighbour):
    network = Network(["new", "other", "program"], [])
    network.run(alone_ms)
    if neighbour:
        network.connect(("new", "other"))
        network.run(100)
    link_program(network)
    assert {"new", "program"} <= joining(network)


def test_fleet_that_appears_after_a_program_still_brings_history():
    network = Network(["a", "b", "new", "program"], [("a", "b")])
    network.run(4_000)
    network.publish("a", "t", b"old", qos=1)
    link_program(network)
    network.run(1_500)
    network.connect(("a", "new"))
    network.run(5_000)
    assert network.payloads("new", rebuild=False) == []


def test_program_that_knew_a_replaced_board_brings_history():
    network = Network(["a", "new", "program"], [("a", "new")])
    network.run(4_000)
    link_program(network)
    network.publish("a", "t", b"old", qos=1)
    network.publish("program", "t", b"also old", qos=1)
    network.run(1_000)
    network.partition([("a", "new"), ("new", "program")])
    network.kill("new", disk_lost=True)
    network.devices["new"].received.clear()
    network.boot("new")
    network.run(4_000)
    link_program(network)
    network.run(5_000)
    assert network.payloads("new", rebuild=False) == []
