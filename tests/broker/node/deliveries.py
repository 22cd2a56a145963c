"""Delivery events for tests that run without a mesh."""

from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.wire.bundle import Header, Message, lane_of


def event(*topics, origin="a", priority=2, reliable=True):
    header = Header(origin, lane_of(priority, reliable=reliable), 1, 1, len(topics), 1, 0, 1)
    messages = [Message(1, 2 * reliable, 0, 0, each, b"") for each in topics]
    return DeliveryEvent(origin, 1, messages, rebuild=False, header=header)
