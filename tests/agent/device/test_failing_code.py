"""A user's sensor and features that fail wherever they can harm nothing else, and tell no secret."""

import aiomqtt
import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import BrokerConfig, Config, ModelConfig, SensorConfig
from flockmq_agent.core.interfaces.sensor import SensorReport
from flockmq_agent.world.values.paths import parse_path
from flockmq_broker.base.values import redaction
from flockmq_broker.base.values.redaction import hide_secrets, without_secrets
from tests.support.waiting import DEADLINE_S, until

ADDRESS = "https://anna:hunter2@lot.example/api/T0KEN?unit=lux&token=S3CRET"


@pytest.fixture(autouse=True)
def no_secrets(monkeypatch):
    monkeypatch.setattr(redaction, "_secrets", {})


class Failing:
    """A sensor and features whose every optional method raises an exception with the address that it was given."""

    ttl_ms = 1_000
    horizon_s = 0.0
    client_filters = ("board/#",)
    paths = (parse_path("sensor/lot-1/air/ppm"),)

    def __init__(self, device, options):
        self.address = options["url"]

    async def observations(self):
        raise OSError(f"cannot read {self.address}")
        yield

    def report(self):
        return SensorReport(self.address, "delivering", "", ["frames", 4])

    def fail(self, *_):
        raise OSError(f"cannot read {self.address}")

    note = inputs = state_age_ns = hear = missing = fit = on_client_message = fail


async def test_code_that_fails_everywhere_is_named_and_harms_nothing_else(tmp_path, caplog):
    options, factory = {"url": ADDRESS}, f"{__name__}:Failing"
    config = Config(
        device="lot-1",
        site="town",
        state=str(tmp_path),
        broker=BrokerConfig(port=0),
        sensor=SensorConfig(factory=factory, options=options),
        model=ModelConfig(features=factory, options=options),
    )

    async def story():
        async with (
            Device(config) as device,
            aiomqtt.Client("127.0.0.1", device.node.port, timeout=DEADLINE_S) as client,
        ):
            await client.publish("board/1", "5", 1)
            await client.publish("flock/v1/town/sensor/lot-1/air", '{"ppm": 5}', 1)
            await until(
                lambda: "messages rejected" in device.report()["sensor"]["counters"], "the message"
            )
            await until(lambda: device.report()["worker"]["last_failure"], "the features' failure")
            await client.subscribe("local/flockmq/status")
            while b"cannot read https" not in (await anext(client.messages)).payload:
                pass
            return str(device.report())

    shown = await story() + caplog.text
    assert "a subscriber failed" not in caplog.text
    assert "Traceback" in caplog.text
    assert "its counters are ['frames', 4]" in caplog.text
    for secret in ("hunter2", "T0KEN", "S3CRET"):
        assert secret not in shown


def test_only_what_may_be_secret_is_left_out():
    hide_secrets(
        {
            "url": ADDRESS,
            "port": "serial:///dev/ttyUSB0",
            "login": {"api_key": "k3y k3y", "password": "abc", "keys": ["ppm"]},
            "tokens": ["lamp"],
        }
    )
    text = "anna: /api/T0KEN?x lux token=S3CRET /dev/ttyUSB0 k3y k3y abc ppm lamp S3CRETS"
    assert (
        without_secrets(text) == "anna: ***?x lux token=*** /dev/ttyUSB0 *** abc ppm lamp S3CRETS"
    )
