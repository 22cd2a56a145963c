"""Sites that all report obstacles, and each have a client that watches the others."""

import asyncio
import contextlib
import itertools

import aiomqtt

from tests.features.sites.fleets import obstacle, without_ttl
from tests.support.waiting import until

TOPICS = 20
"""Obstacles of a site, which change all the time."""


class Traffic:
    """Runs until it is told to stop.

    Args:
        fleets: The devices of each site, by name.
    """

    def __init__(self, fleets):
        self._fleets = fleets
        self._state = {site: {} for site in fleets}
        self._known = {site: {} for site in fleets}
        self._reports = True
        self._reporting = []
        self._watching = []

    async def __aenter__(self):
        for site, devices in self._fleets.items():
            first, *_, last = devices.values()
            self._reporting.append(asyncio.create_task(self._report(site, last)))
            self._watching.append(asyncio.create_task(self._watch(site, first.node.port)))
        return self

    async def __aexit__(self, *_):
        tasks = self._reporting + self._watching
        for task in tasks:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*tasks)

    async def flows(self):
        """Wait until all hear of changes at all others."""
        before = {site: dict(known) for site, known in self._known.items()}
        others = TOPICS * (len(self._fleets) - 1)

        def changed():
            news = (known.items() - before[site].items() for site, known in self._known.items())
            return all(len(each) == others for each in news)

        await until(changed, "news of all sites at all others")

    async def settles(self):
        """Stop reporting, and wait until all know exactly what the others have reported."""
        self._reports = False
        await asyncio.gather(*self._reporting)

        def right():
            return all(
                self._known[site]
                == {
                    topic: payload
                    for other, state in self._state.items()
                    for topic, payload in state.items()
                    if other != site
                }
                for site in self._fleets
            )

        await until(right, "the right state at all sites")

    async def _report(self, site, device):
        for version in itertools.takewhile(lambda _: self._reports, itertools.count(1)):
            topic = f"flock/v1/{site}/obstacle/{device.node.device}/seen-{version % TOPICS}"
            payload = obstacle(f"kind-{version}", version)
            self._state[site][topic] = without_ttl(payload)
            await device.node.publish(topic, payload)
            await asyncio.sleep(0.02)

    async def _watch(self, site, port):
        async with aiomqtt.Client("127.0.0.1", port) as client:
            for other in self._fleets.keys() - {site}:
                await client.subscribe(f"flock/v1/{other}/obstacle/#", qos=1)
            async for message in client.messages:
                self._known[site][str(message.topic)] = without_ttl(message.payload)
