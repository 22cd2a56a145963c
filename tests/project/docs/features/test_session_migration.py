"""The shell lines of docs/features/session-migration.md move a session."""

import contextlib

import pytest

from tests.broker.optional.bridge.brokers import needs_mosquitto
from tests.project.docs.pages import commands, running_on, wait_for
from tests.support.networks import two_machines

DEVICE = """
device = "d{0}"
state = "state-{0}"
broker = {{ host = "10.0.0.{0}", plain_listen = true }}
neighbour = [{{ name = "d{1}", host = "10.0.0.{1}" }}]
"""


@pytest.mark.slow
@needs_mosquitto
def test_order_reaches_the_client_at_the_other_device(tmp_path):
    page = "docs/features/session-migration.md"
    leave, order, come_back = (line.replace("192.0.2.", "10.0.0.") for line in commands(page))
    with two_machines(tmp_path) as (devices, cart), contextlib.ExitStack() as stack:
        for own, other in ((7, 8), (8, 7)):
            devices.shell(f"ip addr add 10.0.0.{own}/24 dev cable")
            (devices.folder / f"{own}.toml").write_text(DEVICE.format(own, other))
            stack.enter_context(running_on(devices, f"flockmq run --config {own}.toml"))
        cart.shell(f"{leave}; {order}")
        wait_for(devices, "flockmq status -h 10.0.0.8 --json", '"copies":1')
        assert cart.shell(come_back) == "aisle 4\n"
