"""The settings of one device: takes what operators sign, and passes the values to programs.

`flockmq_agent/core/signed_documents/selection.py` has the rules by which settings are accepted, like all that operators
sign. One that lost against another is remembered as outdone. That of a revoked operator ends at once, and the last one
of another operator counts again. Without identities a device accepts them from every program.

Values are in `Snapshot.settings`, and retained on `local/flockmq/setting/{name}`. On failure: what is invalid is logged
and changes nothing. A value that cannot be stored counts, and is stored as soon as the disk takes it.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.errors import SettingUnusable
from flockmq_agent.contract.local_topics import SETTING_TOPIC
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import Found
from flockmq_agent.core.signed_documents.deferred_writes import LateWrites
from flockmq_agent.core.signed_documents.device_documents import DeviceDocuments
from flockmq_agent.core.signed_documents.history import PastVersion  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.core.signed_documents.kinds import SETTING, in_words, key_of
from flockmq_agent.core.signed_documents.selection import (
    DocumentRefused,
    Outdone,
    SignedDocuments,
    read_document,
)
from flockmq_agent.fleet.settings.setting import SETTINGS_MAX, WHEN_FULL, Setting, read_setting
from flockmq_broker.base.errors import Refused
from flockmq_broker.base.eviction import crowd_of
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.security.signing.model_envelope import SignatureInvalid
from flockmq_broker.topics.contract import classify
from flockmq_broker.topics.topic_names import setting_topic

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.world.reducer import World
    from flockmq_broker.security.signing.model_trust import ModelTrust

__all__ = ["SETTINGS_MAX", "KnownSetting", "Settings"]

logger = get_logger(__name__)

WAITING_MAX: Final = 256
"""Messages that wait for the disk. Beyond that the oldest are skipped, and their topics are read again later."""


class KnownSetting(msgspec.Struct, frozen=True):
    """A setting, as a device reports it."""

    value: msgspec.Raw
    history: list[PastVersion]
    """Newest last."""
    counter: int = 0
    """That of the value; 0: it has none, or the device runs release 0.3.0."""


class _Held(NamedTuple):
    """The setting that counts now."""

    setting: Setting
    payload: bytes


class Settings:
    """The settings of one device.

    Args:
        here: This device.
        world: Gets the values.
        trust: Verifies signatures; None if there are no identities.
        state: The device's state folder.
        note: Is called with a sentence about each change, for the events of the live page.
    """

    def __init__(
        self,
        here: LocalDevice,
        world: World,
        trust: ModelTrust | None,
        state: Path,
        note: Callable[[str], None],
    ) -> None:
        self._here = here
        self._node = here.node
        self._world = world
        self._trust = trust
        self._note = note
        self._documents = DeviceDocuments(SETTING, here, world, trust, state, note)
        self._documents.rivals.start()
        self._history = self._documents.history
        self._rules = SignedDocuments(self._history, trust)
        self._held: dict[str, _Held] = {}
        """By `Setting.key`, as all others here. Each device keeps the settings of all, for the history."""
        self._waiting: deque[tuple[str, bytes]] = deque(maxlen=WAITING_MAX)
        self._skipped: dict[str, None] = {}
        """Topics of the messages that found no room there; as many as the mesh retains."""
        self._task: asyncio.Task[None] | None = None
        """Stores what waits."""
        self._late_writes = LateWrites()
        self._recall()
        if trust is not None:
            trust.on_revocation.append(self._on_revocation)

    def take(self, topic: str, payload: bytes) -> None:
        """Take in a message on a topic of class `setting`, `device-setting` or `outdone`."""
        if len(self._waiting) == WAITING_MAX and self._node.retained_value(self._waiting[0][0]):
            self._skipped[self._waiting[0][0]] = None
        self._waiting.append((topic, payload))
        if self._task is None or self._task.done():
            self._task = start_task(self._work(), f"{self._node.device} settings")

    def report(self) -> bytes:
        """Return all settings with their history, as JSON."""
        past = self._history.past()
        known = {key: KnownSetting(msgspec.Raw(b"null"), past[key]) for key in past}
        for key, (setting, _) in self._held.items():
            known[key] = KnownSetting(setting.value, past.get(key, []), setting.counter)
        return msgspec.json.encode(dict(sorted(known.items())))

    def problems(self) -> list[Found]:
        """Return the settings that have ended, since their operator is revoked, and who has taken all places."""
        found = self._documents.problems()
        if len(self._held) >= SETTINGS_MAX:
            what = "all places for settings are taken"
            found.append(
                Found("table", what, crowd_of(self._held), WHEN_FULL, NOTE, about="settings")
            )
        return found

    def close(self) -> None:
        """Stop."""
        if self._task is not None:
            self._task.cancel()
        self._late_writes.close()
        self._documents.close()

    # Inside.

    def _recall(self, ended: Iterable[str] = ()) -> None:
        """Use the stored settings that count, where there is none. Those that have `ended` may not be stored yet."""
        for key in sorted({*self._history.past(), *ended} - self._held.keys()):
            floor = self._history.floor(key)
            for payload in self._history.taken(key):
                with suppress(SettingUnusable, SignatureInvalid):  # it may be of another site now
                    document = read_document(None, self._topic(key), payload)
                    if floor is not None and document.version.sha256 == floor.sha256:
                        self._held[key] = self._decode(key, payload, document.data)
            self._show(key)
            if self._trust is not None:
                self._restore(key, b"")

    def _on_revocation(self) -> None:
        """End the settings of revoked operators."""
        ended = [key for key, each in self._held.items() if self._is_revoked(key, each)]
        for key in ended:
            del self._held[key]
        self._recall(ended)

    def _is_revoked(self, key: str, held: _Held) -> bool:
        try:
            read_document(self._trust, self._topic(key), held.payload)
        except SignatureInvalid as error:
            return error.reason == "operator revoked"
        return False

    async def _work(self) -> None:
        while self._waiting or self._skipped:
            if self._waiting:
                topic, payload = self._waiting.popleft()
            else:
                topic, _ = self._skipped.popitem()
                payload = self._node.retained_value(topic) or b""
            key = key_of(topic)
            if classify(topic).name == "outdone":  # behind the setting that has won
                self._documents.rivals.take(topic, payload)
            elif payload:
                try:
                    await self._compare(key, read_document(self._trust, topic, payload))
                except (SettingUnusable, SignatureInvalid, DocumentRefused) as error:
                    logger.warning("%s: setting %s: %s", self._node.device, key, error)
            elif self._trust is not None:  # the mesh has dropped that of a revoked operator
                self._restore(key, b"")

    def _decode(self, name: str, payload: bytes, data: bytes) -> _Held:
        """Return the setting in what was signed.

        Raises:
            SettingUnusable: It is no valid setting, or another one.
        """
        setting = read_setting(data)
        if (setting.site, setting.key) != (self._here.site, name):
            raise SettingUnusable(f"it is for {setting.key} of site {setting.site}")
        return _Held(setting, payload)

    async def _compare(self, key: str, document: Document) -> None:
        """Use a setting if it is newer than those before.

        Raises:
            DocumentRefused: Its key was replaced.
            SettingUnusable: It is invalid, or there are too many.
        """
        new, held = self._decode(key, document.payload, document.data), self._held.get(key)
        if held is not None and held.payload == new.payload:
            return
        try:
            self._rules.was_accepted(key, document)
        except Outdone:
            self._restore(key, new.payload)
            await self._documents.rivals.learn(key, new.payload)
            return
        if held is None and len(self._held) >= SETTINGS_MAX:
            raise SettingUnusable(f"there are {SETTINGS_MAX} others already")
        self._held[key] = new
        self._show(key)
        who = document.version.operator or "a program"
        self._note(f"{who} set {in_words(key)} to {new.setting.shown}")
        store = partial(self._rules.store, key, document, counts_at_once=True)
        await self._late_writes.write(key, store, f"setting {key} is lost at a restart")

    def _restore(self, key: str, lesser: bytes) -> None:
        """Publish the setting that counts again, while its topic has a lesser one."""
        if key in self._held:
            self._documents.restore(self._topic(key), self._held[key].payload, lesser)

    def _show(self, key: str) -> None:
        """Give programs the value of a setting that has changed, for all devices or for one."""
        name = key.rpartition("/")[2]
        own, general = (self._held.get(each) for each in (f"{self._node.device}/{name}", name))
        counting = own if own is not None and own.setting.read() is not None else general
        value = None if counting is None else counting.setting.read()
        self._world.settings.set(name, value)
        payload = b"" if value is None or counting is None else bytes(counting.setting.value)
        try:
            self._node.publish_nowait(f"{SETTING_TOPIC}{name}", payload, qos=1, retained=True)
        except Refused as error:
            logger.warning("%s: setting %s is not shown: %s", self._node.device, name, error)

    def _topic(self, key: str) -> str:
        device, _, name = key.rpartition("/")
        return setting_topic(site=self._here.site, name=name, device=device)
