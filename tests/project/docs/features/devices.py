"""Starts the devices of pages that run a model."""

from flockmq.device import Device
from tests.agent.models.follow import payload
from tests.support.waiting import until


def device(folder, text):
    """Return a device with a free port, which finds packages in its folder."""
    path = folder / "device.toml"
    path.write_text(text.replace("[model]", '[broker]\nport = 0\n\n[model]\ndirectory = "."'))
    return Device(path)


async def publish(each, draft):
    """Publish the model, and wait until it runs."""
    await each.publish_model(payload(draft, 1, site="home"))
    await until(lambda: each.report()["models"].get(draft.name, {}).get("version"), "version 1")
