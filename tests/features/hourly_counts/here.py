"""The hourly counts of a device on a clock that tests set."""

import asyncio
import json
from types import SimpleNamespace

from flockmq.features.hourly_counts.part import HOUR_MS, HourlyCountsPart
from flockmq_agent.contract.messages import decode, encode
from flockmq_agent.core.optional_names.hourly import HourlyConfig
from flockmq_broker.topics.delivered import Delivered

START = 500_000
"""An hour in 2027."""
VISITORS = HourlyConfig(name="visitors", count="sensor/+/door/passed", each=True)


class Here:
    """A device `shop`; `sent` has all messages as (name, hour, count)."""

    site, device = "town", "shop"

    def __init__(self, folder, *hourly):
        self.folder, self.hourly = folder, hourly or (VISITORS,)
        self.hour = START
        self.sent = []
        self.is_full = False
        self.sensors = {}
        """The state of each."""
        self.start()

    def start(self):
        """Start the device, as after a crash."""
        config = SimpleNamespace(hourly=self.hourly, state=self.folder)
        self.counts = HourlyCountsPart(
            SimpleNamespace(config=config, local_device=self, world=self)
        )

    def snapshot(self):
        resources = SimpleNamespace(message=SimpleNamespace(sensors=self.sensors))
        return SimpleNamespace(resources={self.device: resources})

    def now_ms(self):
        return int(self.hour * HOUR_MS)

    def publish(self, topic, message):
        if self.is_full:
            return False
        hourly = decode("hourly", encode(message))
        name = topic.removeprefix("flock/v1/town/hourly/shop/")
        self.sent.append((name, hourly.from_ms // HOUR_MS, hourly.count))
        return True

    def see(self, value=1, *, name="door", field="passed", **changes):
        """Deliver a reading of this device."""
        topic = f"flock/v1/town/sensor/shop/{name}"
        payload = value if isinstance(value, bytes) else json.dumps({field: value}).encode()
        about = {"retained": False, "rebuild": False, "origin": "shop"} | changes
        message = Delivered(incarnation=1, clock=0, rank=0, topic=topic, payload=payload, **about)
        self.counts._on_reading(message, None)

    def report(self):
        self.counts.report(report := {})
        return report["hourly"]

    def look(self):
        """Do what the device does each second, and write everything."""
        self.counts._poll()
        asyncio.run(self.counts._ledger.save())
        self.counts._publish()
