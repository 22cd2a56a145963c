"""A recorder whose readings and time come from the test."""

import json

from flockmq.features.history.recorder import HistoryRecorder
from flockmq_agent.contract import messages
from flockmq_agent.world.reducer import World
from flockmq_broker.topics import topic_names
from flockmq_broker.topics.delivered import Delivered

SITE = "town"
START_MS = 1_750_000_020_000


class Here:
    """A recorder on virtual time."""

    def __init__(self, folder):
        self.now_ms = START_MS
        self.clock = 0
        self.world = World(SITE, "a")
        self.recorder = HistoryRecorder(folder, self.world, lambda: self.now_ms, 7, 10)

    def send(self, device="a", name="gas", **reading):
        self.clock += 1
        topic = topic_names.sensor_topic(site=SITE, device=device, name=name)
        payload = json.dumps(reading).encode()
        sent = Delivered(device, 1, self.clock, 0, topic, payload, retained=False, rebuild=False)
        self.world.apply(sent, self.clock)
        self.recorder.take("sensor", device, name, payload)

    def infer(self, **outputs):
        self.clock += 1
        topic = topic_names.inference_topic(site=SITE, device="a", name="heating")
        result = messages.Inference(
            name="heating", version="1", tick_s=1, horizon_s=0, forecast=(), latency_ms=1,
            state_age_ms=0, at_ms=9, outputs=outputs,
        )  # fmt: skip
        payload = messages.encode(result)
        sent = Delivered("a", 1, self.clock, 0, topic, payload, retained=False, rebuild=False)
        self.world.apply(sent, self.clock)
        self.recorder.take("inference", "a", "heating", payload)

    async def pass_time(self, minutes=1.0):
        """Let time pass, and the last minute be written."""
        self.recorder.tick()
        self.now_ms += int(minutes * 60_000)
        self.recorder.tick()
        if self.recorder._writing is not None:
            await self.recorder._writing

    async def read(self, *paths, minutes=60, points=60):
        found = await self.recorder.read(paths, minutes, points)
        return {path: series.points for path, series in found.items()}
