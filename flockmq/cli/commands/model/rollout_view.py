"""A command's view of a rollout: the published manifest, and what the devices report about it.

A device runs the version if the model, or each stage of it that the device runs, is `active` with the published
manifest. Its status is retained, and stays after the device has gone, so a device that is down or lost does not count.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.output.text import printable
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.local_topics import READERS_TOPIC
from flockmq_agent.contract.members import Member, read_member
from flockmq_agent.contract.messages import ModelStatus, PayloadInvalid, Resources, decode
from flockmq_agent.contract.payloads.problem import NOTE, READER
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.manifest import InvalidManifestError, read_manifest, status_name
from flockmq_agent.models.rollout.canary_selection import NOT_PROVEN, UNTRIED
from flockmq_broker.api.security import (
    ManifestSignatureError,
    manifest_in,
    read_envelope,
)
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.contract.payloads.problem import Problem
    from flockmq_agent.models.manifest import Manifest


ADOPTING: Final = {"missing": "fetching", "waiting": "waiting", "watched": "testing"}
"""The states from which a device may still come to run the version, each with its display text."""
WINDOW_WAITS: Final = "the health window begins with the version's first result"


def _prevents_results(problem: Problem) -> bool:
    """Return whether a device's problem is that its model gives no results, or that an input has failed."""
    has_failed_input = problem.about.startswith("inputs.") and problem.level != NOTE
    return has_failed_input or (problem.kind, problem.about) == ("model", "results")


class RolloutView:
    """Collects the published manifest of a model, and the status of each device."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.manifest: Manifest | None = None
        self.digest = ""
        """Digest of the encoded manifest."""
        self._statuses: dict[tuple[str, str], ModelStatus] = {}
        """The statuses of all models and stages, by device and name."""
        self._consumers: dict[str, Resources] = {}
        """The newest resources of each device."""
        self._members: dict[str, Member | None] = {}
        """By device whose status has arrived; None if it has been removed."""

    @classmethod
    def of_retained(cls, name: str, retained: Mapping[str, bytes]) -> RolloutView:
        """Return the view that a device's retained values give."""
        view = cls(name)
        for topic, payload in retained.items():
            view.update(topic, payload)
        return view

    def update(self, topic: str, payload: bytes) -> None:
        """Store a received value; invalid ones are ignored."""
        kind = classify(topic).name
        try:
            if topic == READERS_TOPIC:
                self._consumers = (
                    msgspec.json.decode(payload, type=dict[str, Resources]) | self._consumers
                )
            elif kind == "resources":
                if isinstance(resources := decode(kind, payload), Resources):
                    self._consumers[parse(topic)["device"]] = resources
            elif kind == "status":
                self._members[parse(topic)["device"]] = read_member(payload)
            elif kind == "model" and parse(topic)["name"] == self._name:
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
        statuses: dict[str, ModelStatus] = {}
        for (device, name), status in list(self._statuses.items()):
            runs = (status.state, status.manifest) == ("active", self.digest)
            is_member = self._members.get(device, Member()) is not None
            if is_member and name in names and not (runs and device in statuses):
                statuses[device] = status
        return statuses

    def running(self) -> set[str]:
        """Return the devices that run the published version."""
        return {
            device for device, status in self.current_statuses().items() if status.state == "active"
        }

    def unchecked(self) -> list[str]:
        """Return the devices that read the model's results, and have not yet judged the published version."""
        counter = self.manifest.counter if self.manifest is not None else 0
        consumers = sorted(self._consumers.items())
        return [
            device
            for device, consumer in consumers
            if consumer.reads.get(self._name, counter) < counter
        ]

    def warnings(self) -> Iterator[str]:
        """Describe each consumer that the published version does not serve, and whether it is untried."""
        statuses = sorted(self.current_statuses().items())
        if untried := [device for device, status in statuses if status.reason == UNTRIED]:
            yield f"the version runs on {', '.join(untried)}, but {UNTRIED}"
        unchecked = self.unchecked()
        for device, resources in sorted(self._consumers.items()):
            if device in unchecked:
                yield f"{device} reads this model, and has not checked this version yet; see `flockmq status`"
                continue
            for problem in resources.problems:
                if problem.kind == READER and problem.about.partition("/")[0] in {self._name, "+"}:
                    yield printable(f"{device}: {problem.what}: {problem.why}; {problem.do}")

    def delays(self) -> dict[str, str]:
        """Return a sentence for each cause that keeps a device's health window from beginning or ending."""
        delays: dict[str, str] = {}
        for device, status in sorted(self.current_statuses().items()):
            if status.state == "watched" and status.reason.startswith(NOT_PROVEN):
                delays[device] = printable(f"on {device}, the version is {status.reason}")
            if status.state != "watched" or (resources := self._consumers.get(device)) is None:
                continue
            for problem in filter(_prevents_results, resources.problems):
                why = printable(f"{problem.what}: {problem.why}; {problem.do}")
                delays.setdefault(problem.what, f"{WINDOW_WAITS}; on {device}, {why}")
        return delays

    def check_manifest(self, digest: str) -> None:
        """Raise `ModelUnusable` if the published manifest has another digest. An empty `digest` matches any."""
        if digest and digest != self.digest and self.manifest is not None:
            raise ModelUnusable(
                f"devices run version {printable(self.manifest.version)} of {self.manifest.name}, which another "
                "operator published later or at the same time; to use yours, publish it again"
            )

    def has_failed(self) -> bool:
        """Return whether a device has rejected the version, and no device is still adopting it."""
        states = {status.state for status in self.current_statuses().values()}
        return bool(states - {"active"}) and not states & ADOPTING.keys()

    def describe(self, name: str, devices: int) -> tuple[str, float]:
        """Return a progress text for the rollout, and the completed fraction."""
        running = len(self.running())
        doing = Counter(
            ADOPTING.get(status.state, "") for status in self.current_statuses().values()
        )
        others = "".join(f", {count} {what}" for what, count in doing.items() if what)
        return f"{name}: {running} of {devices} devices run it{others}", min(1, running / devices)

    def current_statuses(self) -> dict[str, ModelStatus]:
        """Return the statuses that refer to the published manifest, without devices that are down or lost."""
        return {
            device: status
            for device, status in self.statuses.items()
            if status.manifest == self.digest and not self._absence(device)
        }

    def describe_device(self, device: str) -> str:
        """Say what a device does with the model."""
        if absence := self._absence(device):
            return f"{device} is {absence}"
        if (status := self.statuses.get(device)) is None:
            return f"{device} has reported no status"
        if "unreadable" in status.refused and status.manifest != self.digest:
            return f"{device} cannot read a published version, so upgrade flockmq on it"
        return printable(f"{device}: {status.version} {status.state} {status.reason}").rstrip()

    def _absence(self, device: str) -> str:
        """Return `down`, `lost` or `removed`; empty if the device is up."""
        if (member := self._members.get(device, Member())) is None:
            return "removed"
        return "" if member.state == "up" else member.state

    def describe_others(self) -> str:
        """Return the statuses of all devices that do not run the published version, as text."""
        running = self.running()
        return "; ".join(map(self.describe_device, sorted(self.statuses.keys() - running)))
