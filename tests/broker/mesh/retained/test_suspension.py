"""Time in which a machine was suspended counts against the expiry of retained values, although monotonic time stops."""

from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy, Source
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mqtt import properties
from sim.network import WALL_MS

HOUR_MS = 3_600_000


@pytest.mark.parametrize("local", [False, True])
def test_retained_value_expires_while_the_machine_is_suspended(local):
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=WALL_MS)
    for topic, hours in (("brief", 1), ("lasting", 3)):
        block = properties.encode_properties([(properties.MESSAGE_EXPIRY, hours * 3_600)])[1:]
        mesh.publish(topic, b"1", 0, Policy(retained=True, local=local), Source(properties=block))
    mesh.finish_bundles(0)
    mesh.set_wall_clock(WALL_MS + 2 * HOUR_MS, 0, synchronised=True, slept_ms=2 * HOUR_MS)
    mesh.handle_timer(2_000 * MS)
    retained = mesh.retained_local if local else mesh.retained
    assert [topic for topic, entry in retained.items() if entry.payload] == ["lasting"]
    assert retained.expires_ns("lasting") == HOUR_MS * MS
