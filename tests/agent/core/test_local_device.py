"""Reports of a device on its `local/` topics."""

import json
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.messages import Status
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_broker.base.errors import PublishForbidden


@pytest.mark.parametrize(
    ("value", "written"),
    [
        ("caf\udce9.csv: not found", "caf?.csv: not found"),
        ({1: 2.5}, {"1": 2.5}),
        (float("nan"), None),
        (2**70, 2**70),
        ({("car", "left"): 1, "cars": 2}, {"cars": 2}),
    ],
)
def test_report_with_odd_values_is_published(value, written):
    """A file name that is no UTF-8 gets into the text of an error."""
    published = []
    node = SimpleNamespace(
        device="a", publish_nowait=lambda _, payload, **__: published.append(json.loads(payload))
    )
    LocalDevice(node, "s").publish_local("local/x", {"last_problem": value, "other": "\udce9"})
    assert published == [{"last_problem": written, "other": "?"}]


def test_message_that_other_devices_would_not_believe_is_dropped():
    def publish_nowait(topic, payload):
        raise PublishForbidden("a may not publish this")

    local_device = LocalDevice(SimpleNamespace(device="a", publish_nowait=publish_nowait), "s")
    lost = Status(state="lost", incarnation=1, refutation=0, at_ms=0, by="a")
    assert not local_device.publish("flock/v1/s/status/b", lost)
