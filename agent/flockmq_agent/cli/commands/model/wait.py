"""Waits until devices run the published version, for `--wait-for` of `flockmq model status` and `publish`.

A device is counted if the model, or each stage of it that the device runs, is `active` with the currently published
manifest. Manifest and statuses are retained, so none is missed. If another version is published meanwhile, the wait
continues for the new version. The wait ends early if a device has rejected the version and no device is still adopting
it.

Devices that only read the model's results check each version against their rules, commands and inputs. The wait prints
what they find.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.cli.connection.connect import connect
from flockmq_agent.cli.output.progress import progress
from flockmq_agent.cli.output.text import print_line, printable
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.local_topics import READERS_TOPIC
from flockmq_agent.contract.messages import ModelStatus, PayloadInvalid, Resources, decode
from flockmq_agent.contract.payloads.problem import READER
from flockmq_agent.inference.models.content import sha256_of
from flockmq_agent.inference.models.manifest import InvalidManifestError, read_manifest, status_name
from flockmq_broker.api.runtime import time_limit_at
from flockmq_broker.api.security import (
    ManifestSignatureError,
    manifest_in,
    read_envelope,
)
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.cli.connection.connect import Target
    from flockmq_agent.inference.models.manifest import Manifest


GIVE_UP_S: Final = 5.0
"""Grace period after a rejection, for other devices to report that they are adopting the version. The value is an
estimate, not measured."""
READERS_S: Final = 6.0
"""How long the verdict of a reading device may take: it is sent at once, and if that is lost, again within 5 s."""
ADOPTING: Final = {"missing": "fetching", "waiting": "waiting", "watched": "testing"}
"""The states from which a device may still come to run the version, each with its display text."""


class _Rollout:
    """Collects the published manifest of a model, and the status of each device."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.manifest: Manifest | None = None
        self.digest = ""
        """Digest of the encoded manifest."""
        self._statuses: dict[tuple[str, str], ModelStatus] = {}
        """The statuses of all models and stages, by device and name."""
        self._readers: dict[str, Resources] = {}
        """The newest resources of each device."""

    def update(self, topic: str, payload: bytes) -> None:
        """Store a received value; invalid ones are ignored."""
        kind = classify(topic).name
        try:
            if topic == READERS_TOPIC:
                self._readers = (
                    msgspec.json.decode(payload, type=dict[str, Resources]) | self._readers
                )
            elif kind == "resources":
                if isinstance(resources := decode(kind, payload), Resources):
                    self._readers[parse(topic)["device"]] = resources
            elif kind == "model":
                data = manifest_in(read_envelope(payload))
                self.manifest, self.digest = read_manifest(data), sha256_of(data)
            elif kind == "model-status":
                status = decode(kind, payload)
                if isinstance(status, ModelStatus):
                    ids = parse(topic)
                    self._statuses[ids["device"], ids["name"]] = status
        except (ManifestSignatureError, InvalidManifestError, PayloadInvalid, msgspec.DecodeError):
            pass

    @property
    def statuses(self) -> dict[str, ModelStatus]:
        """The status of each device. Of one with several stages, it is that of a stage which is not running yet."""
        stages = self.manifest.stages if self.manifest is not None else ()
        names = {self._name, *(status_name(self._name, stage.name) for stage in stages)}
        found: dict[str, ModelStatus] = {}
        for (device, name), status in list(self._statuses.items()):
            runs = (status.state, status.manifest) == ("active", self.digest)
            if name in names and not (runs and device in found):
                found[device] = status
        return found

    def running(self) -> set[str]:
        """Return the devices that run the published version."""
        return {device for device, status in self._current_statuses() if status.state == "active"}

    def unchecked(self) -> list[str]:
        """Return the devices that read the model's results, and have not yet judged the published version."""
        counter = self.manifest.counter if self.manifest is not None else 0
        readers = sorted(self._readers.items())
        return [device for device, each in readers if each.reads.get(self._name, counter) < counter]

    def warnings(self) -> Iterator[str]:
        """Describe each reader that the published version does not serve."""
        unchecked = self.unchecked()
        for device, resources in sorted(self._readers.items()):
            if device in unchecked:
                yield f"{device} reads this model, and has not checked this version yet; see `flockmq status`"
                continue
            for each in resources.problems:
                if each.kind == READER and each.about.partition("/")[0] in {self._name, "+"}:
                    yield printable(f"{device}: {each.what}: {each.why}; {each.do}")

    def check_manifest(self, digest: str) -> None:
        """Raise `ModelUnusable` if the published manifest has another digest. An empty `digest` matches any."""
        if digest and digest != self.digest and self.manifest is not None:
            raise ModelUnusable(
                f"devices run version {printable(self.manifest.version)} of {self.manifest.name}, which another "
                "operator published later or at the same time; to use yours, publish it again"
            )

    def has_failed(self) -> bool:
        """Return whether a device has rejected the version, and no device is still adopting it."""
        states = {status.state for _, status in self._current_statuses()}
        return bool(states - {"active"}) and not states & ADOPTING.keys()

    def describe(self, name: str, devices: int) -> tuple[str, float]:
        """Return a progress text for the rollout, and the completed fraction."""
        running = len(self.running())
        doing = Counter(ADOPTING.get(status.state, "") for _, status in self._current_statuses())
        others = "".join(f", {count} {what}" for what, count in doing.items() if what)
        return f"{name}: {running} of {devices} devices run it{others}", min(1, running / devices)

    def _current_statuses(self) -> list[tuple[str, ModelStatus]]:
        """Return the statuses that refer to the published manifest."""
        statuses = self.statuses.items()
        return [(device, status) for device, status in statuses if status.manifest == self.digest]

    def describe_others(self) -> str:
        """Return the statuses of all devices that do not run the published version, as text."""
        running = self.running()
        return "; ".join(
            f"{device}: {status.version} {status.state} {printable(status.reason)}".rstrip()
            for device, status in sorted(self.statuses.items())
            if device not in running
        )


async def wait_for_version(
    target: Target, site: str, name: str, devices: int, wait_s: float, manifest: str = ""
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
    rollout = _Rollout(name)
    async with connect(target) as client:
        await client.subscribe(READERS_TOPIC, f"flock/v1/{site}/resources/+")
        await client.subscribe(f"flock/v1/{site}/model/{name}", f"flock/v1/{site}/model-status/+/+")
        try:
            with progress(lambda: rollout.describe(name, devices)):
                clock = asyncio.get_running_loop().time
                until_s = clock() + wait_s
                async with time_limit_at(until_s) as limit:
                    async for message in client.messages:
                        rollout.update(message.topic, message.payload)
                        if len(rollout.running()) >= devices:
                            if not rollout.unchecked():
                                break
                            until_s = min(until_s, clock() + READERS_S)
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
    raise ModelUnusable(
        f"{version} of {name} is published, and {len(rollout.running())} of {devices} devices run it; "
        + (
            rollout.describe_others()
            or f"no other device has reported a status within {wait_s:g} s"
        )
    )
