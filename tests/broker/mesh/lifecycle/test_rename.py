"""A device gets a new name, and keeps its state."""

import copy
from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import RestoredState
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.security.signing.strength import TagStrength
from sim.network import WALL_MS, Network
from tests.broker.security.identity.fleet import FleetIdentities

STATUS = "flock/v1/town/status/door"
LARGE = bytes(range(256)) * 1_200


@pytest.fixture(params=[None, TagStrength.MAC, TagStrength.SIGNED])
def network(request, tmp_path):
    """Return `door`, which is linked with `office`. The name `gate` is still unused."""
    identities = FleetIdentities(tmp_path, now_ms=WALL_MS)
    names, seals = ("office", "door", "gate"), {}
    for name in names if request.param else ():
        identities.join(name)
        seals[name] = identities.seals(name, request.param)
    edges = [("office", "door"), ("office", "gate")]
    made = Network(names, [], make_authenticator=seals.get)
    made.kill("gate", disk_lost=True)
    made.edges = edges
    made.connect(edges[0])
    made.publish("door", "jobs", b"sent", qos=1)
    made.publish("door", STATUS, b"up", qos=1, retained=True, priority=0)
    made.run(3_000)
    return made


def publish_alone(network, name):
    network.publish(name, "jobs", b"unsent", qos=1)
    for number in range(5):
        network.publish(name, "mode", b"%d" % number, qos=1, retained=True)
    network.publish(name, "plan", LARGE, qos=1, retained=True)
    network.run(12_000)


def start_as_gate(network, disk):
    network.devices["gate"].disk = disk
    network.boot("gate")


def link_gate(network):
    network.connect(("office", "gate"))
    network.publish("gate", "jobs", b"renamed", qos=1)
    network.run(15_000)


def jobs(network, name="office"):
    received = network.devices[name].received
    return sorted(row[3] for row in received if row[2] == "jobs" and not row[4])


def assert_all_is_well(network):
    values = {STATUS: b"up", "mode": b"4", "plan": LARGE}
    assert network.retained("office") == network.retained("gate") == values
    hashes = {network.devices[name].running.retained.hash for name in ("office", "gate")}
    assert len(hashes) == 1
    assert not any(each.violations or each.gaps for each in network.devices.values())


@pytest.mark.slow_cases
@pytest.mark.parametrize("restarts", [0, 1])
def test_what_the_former_name_has_acknowledged_arrives_once(network, restarts):
    network.partition([("office", "door")])
    publish_alone(network, "door")
    network.kill("door")
    start_as_gate(network, network.devices["door"].disk)
    for _ in range(restarts):
        network.kill("gate")
        network.boot("gate")
    link_gate(network)
    assert jobs(network) == [b"renamed", b"sent", b"unsent"]
    assert_all_is_well(network)


@pytest.mark.slow_cases
@pytest.mark.parametrize("restarts", [0, 1])
def test_renamed_clone_neither_loses_a_message_nor_disturbs_its_original(network, restarts):
    door = network.devices["door"]
    network.partition([("office", "door")])
    network.kill("door")
    original, door.disk = door.disk, copy.deepcopy(door.disk)
    for _ in range(2):  # the clone gets ahead of the original's incarnation
        network.boot("door")
        network.kill("door")
    network.boot("door")
    network.publish("door", STATUS, b"clone", qos=1, retained=True, priority=0)
    publish_alone(network, "door")
    network.kill("door")
    start_as_gate(network, door.disk)
    for _ in range(restarts):
        network.kill("gate")
        network.boot("gate")
    door.disk = original
    network.boot("door")
    network.heal()
    link_gate(network)
    network.publish("door", "jobs", b"original", qos=1)
    network.run(3_000)
    assert jobs(network) == [b"original", b"renamed", b"sent", b"unsent"]
    assert jobs(network, "gate") == [b"original", b"renamed"]
    assert_all_is_well(network)


@pytest.mark.slow
@pytest.mark.parametrize("network", [TagStrength.SIGNED], indirect=True)
def test_revoked_former_name_costs_no_link_and_its_unsent_values_are_named(network):
    revoked_ms = network.wall_ms(network.devices["office"])
    network.partition([("office", "door")])
    publish_alone(network, "door")
    network.kill("door")
    door, office = map(network._make_authenticator, ("door", "office"))
    revoked = {door.signers.get(door.signers.own_number).serial}
    office._revoked, office._revoked_ms = lambda: revoked, lambda _: revoked_ms
    start_as_gate(network, network.devices["door"].disk)
    link_gate(network)
    network.run(60_000)
    assert jobs(network) == [b"renamed", b"sent"]
    assert network.devices["gate"].running.statistics().differing == {"office": ("mode", "plan")}
    assert not any(each.violations for each in network.devices.values())


@pytest.mark.parametrize(("evicted", "position"), [(0, (1, 7)), (1, (1, 0))])
def test_former_name_is_rewound_to_its_last_sent_position_if_that_is_known(evicted, position):
    def boot(name, incarnation, **stored):
        restored = RestoredState(incarnation, linked=1, first_boot=False, **stored)
        return Mesh(name, Random(1), now_ns=0, wall_ms=WALL_MS, restored=restored)

    door = boot("door", 2, passed={("door", 5): (1, 7)})
    for _ in range(2):
        door.publish("jobs", b"unsent", 0, Policy(qos=1))
        door.finish_bundles(0)
    changes = door.take_changes()
    gate = boot("gate", 3, passed=changes.passed, own=changes.own[evicted:])
    assert gate.progress.positions()["door", 5] == position


@pytest.mark.parametrize("network", [TagStrength.MAC], indirect=True)
def test_new_name_republishes_only_what_it_may_publish(network):
    network.partition([("office", "door")])
    network.kill("door")
    network.boot("door")
    for topic in "flock/v1/town/sensor/office/light", "jobs":
        network.publish("door", topic, b"unsent", qos=1)
    network.kill("door")
    start_as_gate(network, network.devices["door"].disk)
    link_gate(network)
    office = network.devices["office"]
    assert jobs(network) == [b"renamed", b"sent", b"unsent"]
    assert (office.running.statistics().refused_messages, office.violations) == ({}, [])
