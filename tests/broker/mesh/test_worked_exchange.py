"""Two meshes send the frames that docs/developers/protocol.md prints under "A worked exchange"."""

import re
from random import Random

from flockmq_broker.mesh.dispatch import control_handler
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.state_machine import Mesh
from tests.project.docs.pages import blocks

NEIGHBOUR = {"a": "b", "b": "a"}


class LinkedPair:
    """The meshes `a` and `b`, on a link without delay that records each frame with its sender."""

    def __init__(self):
        self.meshes = {
            name: Mesh(name, Random(0), now_ns=0, wall_ms=1_800_000_000_000) for name in NEIGHBOUR
        }
        self.sent = []
        for name, mesh in self.meshes.items():
            mesh.link_up(NEIGHBOUR[name], 0)

    def end_turn(self, name, now_ns):
        """Return the frames that a mesh sends, without delivering them."""
        mesh = self.meshes[name]
        mesh.finish_bundles(now_ns)
        frames = mesh.frames_to_send(NEIGHBOUR[name], 65_536, now_ns)
        mesh.take_changes()
        return frames

    def exchange(self, now_ns):
        """Let each side send and answer."""
        for name in "abab":
            for frame in self.end_turn(name, now_ns):
                self.sent.append((name, frame))
                self.meshes[NEIGHBOUR[name]].receive(name, frame, now_ns)

    def delivered(self, name):
        events = [each for each in self.meshes[name].events if isinstance(each, DeliveryEvent)]
        return [message.payload for event in events for message in event.messages]


def test_meshes_send_the_printed_frames_in_order(monkeypatch):
    monkeypatch.setattr(control_handler, "RELEASE", "0.17.0")
    pair = LinkedPair()
    pair.exchange(0)
    pair.meshes["a"].publish("door", b"open", 0, Policy(qos=1))
    pair.exchange(0)
    pair.meshes["a"].publish("door", b"shut", 0, Policy(qos=1))
    pair.end_turn("a", 0)  # this frame is lost
    assert pair.delivered("b") == [b"open"]

    for now_ns in range(100 * MS, 1_500 * MS, 100 * MS):
        for mesh in pair.meshes.values():
            mesh.handle_timer(now_ns)
        pair.exchange(now_ns)
    assert pair.delivered("b") == [b"open", b"shut"]

    frames = [
        bytes.fromhex(re.sub(r"#.*", "", block.text))
        for block in blocks("docs/developers/protocol.md", "A worked exchange")
    ]
    printed = list(zip("aaaaba", frames, strict=True))
    assert [each for each in pair.sent if each in printed] == printed
