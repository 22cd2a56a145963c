"""The part that reports lasting differences from other devices, with their topics.

The mesh compares retained values, and `fleet/readings/` compares readings. This part compares the state that devices
derive from them: `Resources` has a digest of the world, and one of the settings in force. If another device's digest
has not matched for `LASTING_S`, the two compare fingerprints by topic. A topic that differs in two such checks in a row
is reported as a problem.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec

from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.disagreement import disagreement
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.world.summaries.agreement import shared_values
from flockmq_broker.api.errors import CallError, Refused

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_broker.api.node import Request
    from flockmq_broker.api.topics import Delivered

SERVICE: Final = "flockmq-agreement"
LASTING_S: Final = 30.0
"""Longer than repairs take; also the interval of the digest of settings. An estimate."""
CHECK_S: Final = 10.0
"""Interval of checks: the lifetime of messages in flight."""
RECENT_DIGESTS: Final = 3
"""How many of this device's last digests count as a match, since messages may be in flight."""
BUCKETS: Final = 64
BUCKETS_SENT_MAX: Final = 8
"""Topics are compared in buckets, and an answer lists only the first that differ: 70 KB for 12,000 landmarks."""


class AgreementPart(Part):
    """Compares this device's world and settings with those of the others."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._world, self._calls = context.node, context.world, context.calls
        self._settings = context.parts.require(SettingsPart)
        self._recent: deque[str] = deque(maxlen=RECENT_DIGESTS)
        self._settings_due_s = 0.0
        self._mismatches: dict[tuple[str, str], float] = {}
        """By live device and field of `Resources`: since when that digest has not matched."""
        self._last_check: tuple[str, set[str] | None] = "", set()
        """The device that was asked, and the topics that differed; None if it did not answer."""
        self._lasting: set[str] | None = set()
        """The topics that differed in the last two checks; None if neither was answered."""
        context.calls.serve(SERVICE, self._answer, binary=True)

    def listens(self) -> Listeners:
        return {"resources": self._on_resources}

    def runs(self) -> PartTasks:
        return {"agreement": self._keep_checking}

    def resources(self, resources: Resources) -> Resources:
        self._recent.append(resources.digest)
        if time.monotonic() < self._settings_due_s:
            return resources
        self._settings_due_s = time.monotonic() + LASTING_S
        return msgspec.structs.replace(resources, settings=self._settings_digest())

    def problems(self) -> Iterator[ProblemFinding]:
        if self._lasting != set() and self._last_check[0] in (devices := self._suspects()):
            yield disagreement("the world or its settings", devices, self._lasting or ())

    def _settings_digest(self) -> str:
        in_force = sorted(self._settings.in_force().items())
        return f"{crc32(msgspec.json.encode(in_force)):x}" if in_force else ""

    def _on_resources(self, message: Delivered, _: object) -> None:
        device, resources = message.origin, self._world.resources(message.origin)
        if resources is None or device == self._world.device:
            return
        if resources.digest:
            self._note((device, "digest"), matches=resources.digest in self._recent)
        if resources.settings:
            self._note((device, "settings"), matches=resources.settings == self._settings_digest())

    def _note(self, key: tuple[str, str], *, matches: bool) -> None:
        if matches:
            self._mismatches.pop(key, None)
        else:
            self._mismatches.setdefault(key, time.monotonic())

    def _suspects(self) -> list[str]:
        """Return the devices that have not matched for `LASTING_S`, the longest first."""
        before_s = time.monotonic() - LASTING_S
        return list({key[0]: None for key, at_s in self._mismatches.items() if at_s <= before_s})

    async def _keep_checking(self) -> None:
        while True:
            await asyncio.sleep(self._node.seconds_to_tick(CHECK_S))
            alive = set(self._world.snapshot().alive(time.monotonic_ns()))
            self._mismatches = {
                key: at_s for key, at_s in self._mismatches.items() if key[0] in alive
            }
            device = next(iter(self._suspects()), "")
            topics = await self._differing(device) if device else set()
            before = self._last_check[1] if self._last_check[0] == device else set()
            self._last_check = device, topics
            self._lasting = (
                before if topics is None else topics & (topics if before is None else before)
            )
            if topics == set():
                self._mismatches = {
                    key: at_s for key, at_s in self._mismatches.items() if key[0] != device
                }

    async def _differing(self, device: str) -> set[str] | None:
        """Return topics on which a device differs; None if it does not answer."""
        buckets = self._buckets()
        query = msgspec.msgpack.encode([sum(bucket.values()) for bucket in buckets])
        try:
            answer = await self._calls.call(device, SERVICE, query, binary=True, repeatable=True)
            theirs = msgspec.msgpack.decode(answer, type=dict[int, dict[str, int]])
        except (CallError, Refused, msgspec.DecodeError):
            return None
        return {
            topic
            for number, own in enumerate(buckets)
            for topic, _ in own.items() ^ theirs.get(number, own).items()
        }

    def _answer(self, request: Request) -> bytes:
        sums = msgspec.msgpack.decode(request.payload, type=list[int])
        pairs = enumerate(zip(self._buckets(), sums, strict=True))
        differing = [(number, own) for number, (own, total) in pairs if sum(own.values()) != total]
        return msgspec.msgpack.encode(dict(differing[:BUCKETS_SENT_MAX]))

    def _buckets(self) -> list[dict[str, int]]:
        """Return the fingerprint of each topic that the digests cover, in buckets by the topic's hash."""
        buckets: list[dict[str, int]] = [{} for _ in range(BUCKETS)]
        for topic, value in {
            **shared_values(self._world.snapshot()),
            **self._settings.in_force(),
        }.items():
            buckets[crc32(topic.encode()) % BUCKETS][topic] = crc32(
                msgspec.json.encode((topic, value))
            )
        return buckets
