"""Propagates conflicts between concurrent signed documents, so that both operators learn of them.

In a split network, two operators may publish the same model or change the same setting. Afterwards all devices use the
winning document, but the devices that had it from the start would never see the superseded one. So a device that
replaces a document by a concurrent one publishes the superseded document, with its signature, on `outdone/`. It first
waits for a random delay, within which another device usually publishes. A device that has missed documents in between
cannot tell whether its own was known to them, so it publishes that too, and the others decide (`lost_documents.py`).
"""

from __future__ import annotations

import asyncio
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.signed_documents.history import is_concurrent_with
from flockmq_agent.core.signed_documents.lost_documents import LostDocuments, is_revised_by
from flockmq_agent.core.signed_documents.restorer import random_pause_s
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_broker.api.errors import Refused, SecretUnusable
from flockmq_broker.api.runtime import get_logger, start_task, store_newest
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import classify, parse, superseded_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.history import ManifestHistory, PastVersion
    from flockmq_broker.api.security import ModelTrust

TASKS_MAX: Final = 64
"""Maximum number of superseded documents being stored or published at once. Human operators publish fewer."""

logger = get_logger(__name__)


def are_concurrent(topic: str, *payloads: bytes) -> bool:
    """Return whether these published documents are concurrent: all of them replace the same predecessor."""
    try:
        return (
            len({read_document(None, topic, payload).version.replaces for payload in payloads}) == 1
        )
    except ManifestSignatureError:
        return False


def superseded_topic_of(topic: str) -> str:
    """Return the `outdone/` topic for a document that was superseded on `topic`."""
    named = parse(topic)
    kind = classify(topic).name.removeprefix("device-")
    return superseded_topic(site=named["site"], kind=kind, name=named["name"])


class ConflictTracker:
    """Records and announces one device's superseded documents of one kind.

    Args:
        kind: The topic class of the documents: `model` or `setting`.
        local_device: This device.
        history: The device's history of these documents.
        lost: Stores the documents that have lost.
        trust: Verifies signatures; None if there are no identities.
        others: Returns how many other devices are alive.
        on_learnt: Called with the key and the version when this device first learns of a superseded document.
    """

    def __init__(
        self,
        kind: str,
        local_device: LocalDevice,
        history: ManifestHistory,
        lost: LostDocuments,
        trust: ModelTrust | None,
        others: Callable[[], int],
        on_learnt: Callable[[str, PastVersion], None],
    ) -> None:
        self._kind = kind
        self._local_device = local_device
        self._history = history
        self._lost = lost
        self._trust = trust
        self._others = others
        self._on_learnt = on_learnt
        self._announced: dict[str, None] = {}
        """Digests of the payloads already seen on `outdone/`, newest last."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        history.on_conflict = self._on_conflict

    def start(self) -> None:
        """Start announcing superseded documents. Call this in the event loop."""
        self._loop = asyncio.get_running_loop()

    def take(self, topic: str, payload: bytes) -> None:
        """Handle a message on a topic of class `outdone`, which carries a superseded document."""
        ids = parse(topic)
        if (ids["site"], ids["kind"]) != (self._local_device.site, self._kind):
            return
        try:
            device = read_document(None, topic, payload).device
        except ManifestSignatureError:
            return
        name = f"{device}/{ids['name']}" if device else ids["name"]
        if name in self._history.past():
            store_newest(self._announced, sha256(payload).hexdigest(), None, TASKS_MAX)
            self._spawn(self.learn(name, payload))

    async def learn(self, name: str, payload: bytes) -> None:
        """Add a superseded document to the history, if its signature is valid."""
        topic = self._topic_of(name)
        try:
            version = read_document(self._trust, topic, payload).version
            is_new = await asyncio.to_thread(self._history.store_superseded, name, version, payload)
        except (ManifestSignatureError, SecretUnusable) as error:
            logger.warning(
                "%s: cannot record superseded %s: %s", self._local_device.device, topic, error
            )
            return
        if is_new and await asyncio.to_thread(self._lost.review, name, version):
            self._on_learnt(name, version)

    def close(self) -> None:
        """Cancel all pending tasks."""
        for task in self._tasks:
            task.cancel()

    # Internal.

    def _topic_of(self, name: str) -> str:
        kind = f"device-{self._kind}" if "/" in name else self._kind
        return f"flock/v1/{self._local_device.site}/{kind}/{name}"

    def _on_conflict(self, name: str, payload: bytes) -> None:
        is_stage = self._kind == "model" and "/" in name  # announced with its model
        if self._loop is not None and payload and not is_stage:
            self._loop.call_soon_threadsafe(lambda: self._spawn(self._announce(name, payload)))

    def _spawn(self, run: Coroutine[None, None, None]) -> None:
        if len(self._tasks) >= TASKS_MAX:
            run.close()
            return
        task = start_task(run, f"{self._local_device.device} superseded {self._kind}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _announce(self, name: str, payload: bytes) -> None:
        try:
            replaced = read_document(self._trust, self._topic_of(name), payload).version
        except ManifestSignatureError:  # its operator is revoked
            return
        current = self._history.past()[name][-1]
        if is_revised_by(replaced, current) and not is_concurrent_with(current, replaced):
            return
        await asyncio.to_thread(self._lost.review, name, replaced)
        await asyncio.sleep(random_pause_s(self._others()))
        if sha256(payload).hexdigest() in self._announced:
            return
        last = name.rpartition("/")[2]
        topic = superseded_topic(site=self._local_device.site, kind=self._kind, name=last)
        try:
            self._local_device.node.publish_nowait(topic, payload, qos=1)
        except Refused as error:
            logger.warning("%s: %s was not published: %s", self._local_device.device, topic, error)
