"""Waits until devices run the published version, for `flockmq model status`, `publish` and `rollback`.

Manifest and statuses are retained, so none is missed. If another version is published meanwhile, the wait continues for
the new version. The wait ends early if a device has rejected the version and no device is still adopting it.

Devices that only read the model's results check each version against their rules, commands and inputs. The wait prints
what they find. It also says why a health window cannot begin, as with a silent camera.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.model.rollout_view import ADOPTING, RolloutView
from flockmq.cli.output.text import print_line, printable
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.local_topics import READERS_TOPIC
from flockmq_agent.models.rollout.canary_selection import RUNNING
from flockmq_agent.models.rollout.input_fit import NO_INPUT
from flockmq_broker.api.runtime import time_limit, time_limit_at
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.models.manifest import Manifest


GIVE_UP_S: Final = 5.0
"""Grace period after a rejection, for other devices to report that they are adopting the version. The value is an
estimate, not measured."""
CONSUMERS_S: Final = 6.0
"""How long the verdict of a reading device may take: it is sent at once, and if that is lost, again within 5 s."""


def _topics_of(site: str, name: str) -> list[str]:
    """Return the topics of a rollout. The devices' liveness comes first, so that no absent device is ever counted."""
    return [f"flock/v1/{site}/{rest}" for rest in ("status/+", f"model/{name}", "model-status/+/+")]


async def wait_for_verdict(
    target: FleetAccess, device: str, manifest: Manifest, digest: str, wait_s: float
) -> None:
    """Wait until one device has tried a version that was just published, or says that it cannot try it yet.

    Raises:
        ModelUnusable: The device refuses the version, or does not come to run it in time.
        NoDevice: No device answers, or the connection breaks.
    """
    rollout = RolloutView(manifest.name)
    version = f"version {printable(manifest.version)} of {manifest.name}"
    async with target.connect() as client:
        await client.subscribe(*_topics_of(manifest.site, manifest.name))
        with (
            suppress(TimeoutError),
            target.progress(lambda: (f"waiting until {device} runs it", None)),
        ):
            async with time_limit(wait_s):
                async for message in client.messages:
                    rollout.update(message.topic, message.payload)
                    rollout.check_manifest(digest)
                    if (status := rollout.current_statuses().get(device)) is None:
                        continue
                    if status.state in RUNNING:
                        print_line(f"{device} runs it")
                        return
                    if status.state not in ADOPTING or status.reason.startswith(NO_INPUT):
                        break
                    if status.state == "missing" or manifest.rollout.canary_share:
                        print_line(
                            f"warning: it is not running yet on {rollout.describe_device(device)}"
                        )
                        return
    status = rollout.statuses.get(device)
    runs = (
        f"still runs version {printable(status.running)}"
        if status and status.running
        else "runs no version"
    )
    raise ModelUnusable(
        f"{version} is published, but {device} {runs}; {rollout.describe_device(device)}"
    )


async def wait_for_version(
    target: FleetAccess, site: str, name: str, devices: int, wait_s: float, manifest: str = ""
) -> int:
    """Wait until enough devices run the published version.

    Args:
        target: The device to connect to.
        site: That device's site.
        name: Name of the model.
        devices: Number of devices to wait for.
        wait_s: The timeout.
        manifest: Digest that the published manifest must have; empty accepts any.

    Returns:
        The number of devices that run the version.

    Raises:
        ModelUnusable: Too few devices run the version in time, or they run another version.
        NoDevice: No device answers, or the connection breaks.
    """
    rollout, told_causes = RolloutView(name), set[str]()
    describe = partial(rollout.describe, name, devices)
    async with target.connect() as client:
        await client.subscribe(READERS_TOPIC, f"flock/v1/{site}/resources/+")
        for topic in _topics_of(site, name):
            await client.subscribe(topic)
        try:
            with ExitStack() as progress_line:
                progress_line.enter_context(target.progress(describe))
                clock = asyncio.get_running_loop().time
                until_s = clock() + wait_s
                async with time_limit_at(until_s) as limit:
                    async for message in client.messages:
                        rollout.update(message.topic, message.payload)
                        for cause, delay in rollout.delays().items():
                            if cause not in told_causes:
                                told_causes.add(cause)
                                progress_line.close()
                                print_line(f"waiting: {delay}")
                                progress_line.enter_context(target.progress(describe))
                        if len(rollout.running()) >= devices:
                            if not rollout.unchecked():
                                break
                            until_s = min(until_s, clock() + CONSUMERS_S)
                        elif classify(message.topic).name == "resources":
                            continue  # they keep coming, and must not prolong the grace period
                        give_up_at_s = clock() + GIVE_UP_S if rollout.has_failed() else until_s
                        limit.reschedule(min(until_s, give_up_at_s))
        except TimeoutError:
            pass
    for warning in rollout.warnings():
        print_line(f"warning: {warning}")
    if (running := len(rollout.running())) >= devices:
        rollout.check_manifest(manifest)
        return running
    published = rollout.manifest
    version = f"version {printable(published.version)}" if published else "no version"
    others = (
        rollout.describe_others() or f"no other device has reported a status within {wait_s:g} s"
    )
    raise ModelUnusable(
        f"{version} of {name} is published, and {running} of {devices} devices run it; "
        + "; ".join([others, *rollout.delays().values()])
    )
