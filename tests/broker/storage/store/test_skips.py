"""Skips replace obsolete bundles on disk, too."""

from contextlib import closing
from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables import log
from flockmq_broker.mesh.wire.bundle import START
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.storage.store.tables import mesh as mesh_table
from flockmq_broker.storage.store.tables import relay
from sim.network import WALL_MS

ORDERS = [b"order %d" % number for number in range(5)]


def boot(name, store):
    return Mesh(name, Random(0), now_ns=0, wall_ms=WALL_MS, restored=store.boot())


def turn(meshes, stores, now_ns):
    for name, mesh in meshes.items():
        mesh.handle_timer(now_ns)
        mesh.finish_bundles(now_ns)
        for other in meshes.keys() - {name}:
            for frame in mesh.frames_to_send(other, 1 << 20, now_ns):
                meshes[other].receive(name, frame, now_ns)
        stores[name].commit(mesh.take_changes())


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", ["origin", "relay"])
def test_superseded_counts_displace_no_stored_order(tmp_path, monkeypatch, name):
    monkeypatch.setattr(log, "OBSOLETE_BUNDLES_MAX", 2)
    monkeypatch.setattr("flockmq_broker.mesh.delivery.log_writer.OWN_STORED_BUNDLES", 10)
    for table in (mesh_table, relay):
        monkeypatch.setattr(table, "STORED_BUNDLES_MAX", 40)
    stores = {each: Store(tmp_path / each, relay_log_on_disk=True) for each in ("origin", "relay")}
    meshes = {each: boot(each, store) for each, store in stores.items()}
    meshes["origin"].link_up("relay", 0)
    meshes["relay"].link_up("origin", 0)
    for step in range(100):
        now_ns = step * 500 * MS
        if step % 20 == 10:
            meshes["origin"].publish("orders", ORDERS[step // 20], now_ns, Policy(qos=1))
            stores[name].checkpoint()
        elif step > 10:
            meshes["origin"].publish("count", b"%d" % step, now_ns, Policy(qos=1, retained=True))
        turn(meshes, stores, now_ns)
    for store in stores.values():
        store.close()
    with closing(Store(tmp_path / name, relay_log_on_disk=True)) as store:
        state = boot(name, store)._state
    bodies = b"".join(stored.body for stored in state.log.all())
    assert [order for order in ORDERS if order in bodies] == ORDERS
    assert state.log.low_water_marks["origin", 5] == START
