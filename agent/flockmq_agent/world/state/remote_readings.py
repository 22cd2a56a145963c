"""`RemoteReadings`: shows the readings of other sites beside those of this site's devices.

They are the only messages of other sites that enter a device's own world. They get no register and are not part of the
digest, so the last one to arrive wins.
"""

from flockmq_agent.contract.failed_fields import read_failure
from flockmq_agent.contract.messages import PayloadInvalid, decode_reading
from flockmq_agent.world.state.writer_quotas import CLASS_QUOTAS, WriterQuotas
from flockmq_agent.world.views.view import Heard, ReadingView
from flockmq_broker.api.topics import classify, parse


class RemoteReadings:
    """Writes other sites' readings into a world's view, within the same quotas as local ones."""

    def __init__(self, readings: ReadingView, quotas: WriterQuotas) -> None:
        self._readings, self._quotas = readings, quotas

    def apply(self, topic: str, payload: bytes, now_ns: int) -> None:
        """Store or delete a reading under a device id such as `north/j-6-1`. Anything else is ignored."""
        ids = parse(topic)
        if classify(topic).name != "sensor":
            return
        device = f"{ids['site']}/{ids['device']}"
        if not payload:
            self._remove(device, topic)
            return
        try:
            reading = decode_reading(payload)
        except PayloadInvalid:
            return
        key, failure = (device, ids["name"]), read_failure(payload)
        if failure is not None and failure.is_total:
            return
        self._readings.put(key, Heard(reading.values, now_ns, 0), now_ns, failure=failure)
        if self._quotas.charge(topic, device, "sensor", CLASS_QUOTAS["sensor"].cost(payload)):
            for excess_topic in self._quotas.excess(device, "sensor", lambda _: (1, 0)):
                self._remove(device, excess_topic)

    def _remove(self, device: str, topic: str) -> None:
        self._quotas.release((topic,))
        self._readings.remove((device, parse(topic)["name"]))
