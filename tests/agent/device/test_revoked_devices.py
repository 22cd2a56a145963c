"""A revoked device does not stay in the fleet as lost."""

import ssl
import time

from flockmq_agent.world.reducer import World
from flockmq_broker.security.identity.pem import first_block
from flockmq_broker.security.signing.strength import TagStrength
from tests.agent.world.world_inputs import SITE, hourly, link, obstacle, status
from tests.broker.security.identity.fleet import FleetIdentities


def test_revoked_device_is_removed_once_it_is_lost(tmp_path):
    fleet, world = FleetIdentities(tmp_path), World(SITE, "a")
    trust = fleet.trust("a")
    seals = trust.seals(TagStrength.MAC)

    def join(name):
        pem = first_block((fleet.join(name) / "own.pem").read_bytes())
        seals.add_certificate(ssl.PEM_cert_to_DER_cert(pem.decode()))

    def states():
        world.hide_revoked(seals.revoked_devices())
        return world.snapshot().states(time.monotonic_ns())

    for name in ("b", "c"):
        join(name)
        world.apply(status(name), 1)
        world.apply(link(name, "a"), 1)
        world.apply(obstacle(name), 1)
        world.apply(hourly(name, 7), 1)
    trust.adopt_revocations(fleet.revoke("b"))
    assert states() == {"a": "up", "b": "unheard", "c": "unheard"}, "others may not know it yet"
    said = world.snapshot()
    assert {device for device, _ in (*said.obstacles, *said.hourly)} == {"c"}
    for name in ("b", "c"):
        world.apply(status(name, "lost", at=1, by="a"), 2)
    assert states() == {"a": "up", "c": "lost"}
    assert set(world.snapshot().links) == {("c", "a")}
    join("b")  # with a new certificate
    world.apply(status("b", "lost", incarnation=2, at=2, by="a"), 3)
    assert states() == {"a": "up", "b": "lost", "c": "lost"}
    assert {device for device, _ in world.snapshot().hourly} == {"b", "c"}, "as on a new device"
