"""Messages that carry their true time of publishing, in a simulated network."""

from flockmq_broker.mesh.limits import MS
from sim.watcher import Watcher


class Ages(Watcher):
    """Collects the true age of each message that one device delivers, and the age that its mesh tells, in ms."""

    def __init__(self, device):
        self.device, self.got = device, []

    def delivered(self, now_ns, name, event):
        for message in event.messages if name == self.device else ():
            self.got.append(
                ((now_ns - int(message.payload)) / MS, (now_ns - event.published_ns) / MS)
            )


def send(network, topic="t", **options):
    network.publish("a", topic, b"%d" % network.now_ns, **{"lifetime_ms": 500} | options)
