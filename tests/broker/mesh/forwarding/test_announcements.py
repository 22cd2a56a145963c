"""Announcements of telemetry share the frames of other messages, and are soon sent alone if there are none."""

from __future__ import annotations

from random import Random

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import IHAVE_TELEMETRY_ALONE_MS, IHAVE_TELEMETRY_DELAY_MS, MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.control import GraftPrune, encode_control
from flockmq_broker.mesh.wire.frame import encode_frame

START_NS = 1_000 * MS


def linked_mesh():
    """Return a mesh whose neighbour b wants announcements only, and which has just published a heartbeat."""
    mesh = Mesh("a", Random(1), now_ns=START_NS, wall_ms=1_700_000_000_000)
    other = Mesh("b", Random(2), now_ns=START_NS, wall_ms=1_700_000_000_000)
    mesh.link_up("b", START_NS)
    other.link_up("a", START_NS)
    for data in other.frames_to_send("a", 1 << 20, START_NS):
        mesh.receive("b", data, START_NS)
    mesh.receive("b", encode_frame([encode_control(GraftPrune([], ["a"]))]), START_NS)
    mesh.frames_to_send("b", 1 << 20, START_NS)
    mesh.publish("heartbeat", b"x", START_NS, Policy(qos=0, priority=3))
    mesh.finish_bundles(START_NS)
    return mesh


def kinds_sent(mesh, after_ms):
    """Return the kinds of records that are sent to b at this time."""
    now_ns = START_NS + after_ms * MS
    frames = mesh.frames_to_send("b", 1 << 20, now_ns) if mesh.peers_to_serve(now_ns) else []
    return [kind for data in frames for kind, _ in frame.decode_frame(data)]


def test_announcement_shares_a_frame():
    mesh = linked_mesh()
    assert kinds_sent(mesh, IHAVE_TELEMETRY_DELAY_MS) == []
    mesh.publish("obstacle", b"x", START_NS, Policy(qos=1, priority=1))
    mesh.finish_bundles(START_NS)
    assert kinds_sent(mesh, IHAVE_TELEMETRY_DELAY_MS) == [frame.IHAVE, frame.BUNDLE]


def test_announcement_is_sent_alone_at_last():
    mesh = linked_mesh()
    assert kinds_sent(mesh, IHAVE_TELEMETRY_DELAY_MS + IHAVE_TELEMETRY_ALONE_MS) == [frame.IHAVE]


def test_young_announcement_is_not_sent_yet():
    mesh = linked_mesh()
    mesh.publish("obstacle", b"x", START_NS, Policy(qos=1, priority=1))
    mesh.finish_bundles(START_NS)
    assert kinds_sent(mesh, IHAVE_TELEMETRY_DELAY_MS - 1) == [frame.BUNDLE]


def test_nothing_is_announced_of_an_incarnation_that_has_no_bundle_yet():
    """The neighbour would close the link at an announcement of sequence 0."""
    mesh = linked_mesh()
    before = mesh.incarnation
    mesh.set_wall_clock(1_600_000_000_000, START_NS, synchronised=True)
    assert mesh.incarnation > before
    assert frame.IHAVE not in kinds_sent(mesh, IHAVE_TELEMETRY_DELAY_MS + IHAVE_TELEMETRY_ALONE_MS)
