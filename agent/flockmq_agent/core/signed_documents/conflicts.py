"""Lets all devices know of manifests that lost, so that each operator learns of the other one.

In a split network two operators may publish the same model, or change the same setting. Afterwards all devices use one
of the two manifests, but those that had it before never hear of the other one. So a device that has replaced a manifest
by one whose operator did not know it publishes the former on `outdone/`, with its signature. A random delay comes
first; usually another device publishes within it.
"""

from __future__ import annotations

import asyncio
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.signed_documents.restorer import random_pause_s
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_broker.base.errors import Refused, SecretUnusable
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.security.signing.model_envelope import SignatureInvalid
from flockmq_broker.topics.contract import classify, parse
from flockmq_broker.topics.topic_names import outdone_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.history import ManifestHistory, PastVersion
    from flockmq_broker.security.signing.model_trust import ModelTrust

__all__ = ["Rivals", "are_rivals", "outdone_topic_of"]

TASKS_MAX: Final = 64
"""Manifests that are stored or published at once. People publish fewer."""

logger = get_logger(__name__)


def are_rivals(topic: str, *payloads: bytes) -> bool:
    """Return whether all these published manifests replaced the same one: no operator knew of the others."""
    try:
        return len({read_document(None, topic, each).version.replaces for each in payloads}) == 1
    except SignatureInvalid:
        return False


def outdone_topic_of(topic: str) -> str:
    """Return where a manifest is published that has lost on a topic."""
    named = parse(topic)
    kind = classify(topic).name.removeprefix("device-")
    return outdone_topic(site=named["site"], kind=kind, name=named["name"])


class Rivals:
    """The manifests of one kind that lost, on one device.

    Args:
        kind: Class of the manifests' topics: model or setting.
        here: This device.
        history: Its history of these manifests.
        trust: Verifies signatures; None if there are no identities.
        others: Returns how many other devices are alive.
        on_learnt: Is called with the name and the manifest when this device learns of one.
    """

    def __init__(
        self,
        kind: str,
        here: LocalDevice,
        history: ManifestHistory,
        trust: ModelTrust | None,
        others: Callable[[], int],
        on_learnt: Callable[[str, PastVersion], None],
    ) -> None:
        self._kind = kind
        self._here = here
        self._history = history
        self._trust = trust
        self._others = others
        self._on_learnt = on_learnt
        self._heard: dict[str, None] = {}
        """Payloads' digests that were published; the newest last."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        history.on_rival = self._on_rival

    def start(self) -> None:
        """Tell others from now on. Call it in the event loop."""
        self._loop = asyncio.get_running_loop()

    def take(self, topic: str, payload: bytes) -> None:
        """Take in a message on a topic of class `outdone`."""
        ids = parse(topic)
        if (ids["site"], ids["kind"]) != (self._here.site, self._kind):
            return
        try:
            device = read_document(None, topic, payload).device
        except SignatureInvalid:
            return
        name = f"{device}/{ids['name']}" if device else ids["name"]
        if name in self._history.past():
            self._heard[sha256(payload).hexdigest()] = None
            while len(self._heard) > TASKS_MAX:
                del self._heard[next(iter(self._heard))]
            self._spawn(self.learn(name, payload))

    async def learn(self, name: str, payload: bytes) -> None:
        """Store a manifest that lost, if an operator has signed it."""
        kind = f"device-{self._kind}" if "/" in name else self._kind
        topic = f"flock/v1/{self._here.site}/{kind}/{name}"
        try:
            version = read_document(self._trust, topic, payload).version
            is_new = await asyncio.to_thread(self._history.store_outdone, name, version)
        except (SignatureInvalid, SecretUnusable) as error:
            logger.warning("%s: %s that lost: %s", self._here.device, topic, error)
            return
        if is_new:
            self._on_learnt(name, version)

    def close(self) -> None:
        """Stop."""
        for task in self._tasks:
            task.cancel()

    # Inside.

    def _on_rival(self, name: str, payload: bytes) -> None:
        is_stage = self._kind == "model" and "/" in name  # it is told with its model
        if self._loop is not None and payload and not is_stage:
            self._loop.call_soon_threadsafe(lambda: self._spawn(self._tell(name, payload)))

    def _spawn(self, run: Coroutine[None, None, None]) -> None:
        if len(self._tasks) >= TASKS_MAX:
            run.close()
            return
        task = start_task(run, f"{self._here.device} {self._kind} that lost")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _tell(self, name: str, payload: bytes) -> None:
        await asyncio.sleep(random_pause_s(self._others()))
        if sha256(payload).hexdigest() in self._heard:
            return
        last = name.rpartition("/")[2]
        topic = outdone_topic(site=self._here.site, kind=self._kind, name=last)
        try:
            self._here.node.publish_nowait(topic, payload, qos=1)
        except Refused as error:
            logger.warning("%s: %s was not published: %s", self._here.device, topic, error)
