"""A device's setting store: validates signed settings, persists them, and exposes their values to programs.

`flockmq_agent/core/signed_documents/selection.py` has the validation rules, which all signed documents share. A setting
that loses a conflict is recorded in the history as superseded. A revoked operator's setting is withdrawn at once, and
the last value from another operator applies again. Without identities, a device accepts settings from any program.

Values appear in `Snapshot.settings`, and are retained on `local/flockmq/setting/{name}`. An invalid setting is logged
and ignored. A value that cannot be stored still takes effect, and the write is retried until it succeeds.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.local_topics import SETTING_TOPIC
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.signed_documents.deferred_writes import WriteRetrier
from flockmq_agent.core.signed_documents.device_documents import DeviceDocuments
from flockmq_agent.core.signed_documents.history import PastVersion  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.core.signed_documents.kinds import SETTING, format_key, key_of
from flockmq_agent.core.signed_documents.selection import (
    DocumentRefusedError,
    DocumentValidator,
    SupersededError,
    read_document,
)
from flockmq_agent.fleet.settings.setting import SETTINGS_MAX, WHEN_FULL, Setting, read_setting
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import describe_common_prefix, get_logger, start_task
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import classify, setting_topic

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.security import ModelTrust

__all__ = ["SETTINGS_MAX", "KnownSetting", "SettingStore"]

logger = get_logger(__name__)

WAITING_MAX: Final = 256
"""Maximum number of messages queued behind disk writes. Beyond it the oldest are skipped, and their topics are read
again later."""


class KnownSetting(msgspec.Struct, frozen=True):
    """A setting, as a device reports it."""

    value: msgspec.Raw
    history: list[PastVersion]
    """The setting's past versions, newest last."""
    counter: int = 0
    """The counter of the current value; 0 if there is no value, or the device runs release 0.3.0."""


class _CurrentSetting(NamedTuple):
    """The setting that is currently in effect for a key, with its published payload."""

    setting: Setting
    payload: bytes


class SettingStore:
    """The settings of one device.

    Args:
        here: This device.
        world: Receives the values.
        trust: Verifies signatures; None if there are no identities.
        state: The device's state folder.
        note: Called with a sentence about each change, for the events of the live page.
        on_value: Called with the name of a setting that may have changed, and its value on this device.
    """

    def __init__(
        self,
        here: LocalDevice,
        world: World,
        trust: ModelTrust | None,
        state: Path,
        note: Callable[[str], None],
        on_value: Callable[[str, object], None],
    ) -> None:
        self._here = here
        self._node = here.node
        self._world = world
        self._trust = trust
        self._note = note
        self._on_value = on_value
        self._documents = DeviceDocuments(SETTING, here, world, trust, state, note)
        self._documents.conflicts.start()
        self._history = self._documents.history
        self._rules = DocumentValidator(self._history, trust)
        self._current: dict[str, _CurrentSetting] = {}
        """The current settings, by `Setting.key` like all keys in this class. Settings for other devices are held too,
        for the history."""
        self._waiting: deque[tuple[str, bytes]] = deque(maxlen=WAITING_MAX)
        self._skipped: dict[str, None] = {}
        """Topics of the messages dropped from the full queue; bounded by the number of topics that the mesh retains."""
        self._task: asyncio.Task[None] | None = None
        """The task that processes the queue."""
        self._late_writes = WriteRetrier()
        self._load_stored()
        if trust is not None:
            trust.on_revocation.append(self._on_revocation)

    def take(self, topic: str, payload: bytes) -> None:
        """Queue a message on a topic of class `setting`, `device-setting` or `outdone`."""
        if len(self._waiting) == WAITING_MAX and self._node.retained_value(self._waiting[0][0]):
            self._skipped[self._waiting[0][0]] = None
        self._waiting.append((topic, payload))
        if self._task is None or self._task.done():
            self._task = start_task(self._process_queue(), f"{self._node.device} settings")

    def report(self) -> bytes:
        """Return all settings with their history, as JSON."""
        past = self._history.past()
        known = {key: KnownSetting(msgspec.Raw(b"null"), past[key]) for key in past}
        for key, (setting, _) in self._current.items():
            known[key] = KnownSetting(setting.value, past.get(key, []), setting.counter)
        return msgspec.json.encode(dict(sorted(known.items())))

    def problems(self) -> list[ProblemFinding]:
        """Return problems for settings withdrawn because their operator is revoked, and for a full table."""
        found = self._documents.problems()
        if len(self._current) >= SETTINGS_MAX:
            what = "the table of settings is full"
            found.append(
                ProblemFinding(
                    "table",
                    what,
                    describe_common_prefix(self._current),
                    WHEN_FULL,
                    NOTE,
                    about="settings",
                )
            )
        return found

    def close(self) -> None:
        """Cancel all background tasks."""
        if self._task is not None:
            self._task.cancel()
        self._late_writes.close()
        self._documents.close()

    # Internal.

    def _load_stored(self, ended: Iterable[str] = ()) -> None:
        """Load the winning stored setting for each key that has no current one.

        `ended` names further keys whose setting was just withdrawn, and may not be in the history yet.
        """
        for key in sorted({*self._history.past(), *ended} - self._current.keys()):
            floor = self._history.floor(key)
            for payload in self._history.taken(key):
                with suppress(
                    SettingError, ManifestSignatureError
                ):  # the device's site may have changed
                    document = read_document(None, self._topic(key), payload)
                    if floor is not None and document.version.sha256 == floor.sha256:
                        self._current[key] = self._decode(key, payload, document.data)
            self._expose(key)
            if self._trust is not None:
                self._restore(key, b"")

    def _on_revocation(self) -> None:
        """Withdraw the settings of revoked operators."""
        ended = [key for key, each in self._current.items() if self._is_revoked(key, each)]
        for key in ended:
            del self._current[key]
        self._load_stored(ended)

    def _is_revoked(self, key: str, current: _CurrentSetting) -> bool:
        try:
            read_document(self._trust, self._topic(key), current.payload)
        except ManifestSignatureError as error:
            return error.reason == "operator revoked"
        return False

    async def _process_queue(self) -> None:
        while self._waiting or self._skipped:
            if self._waiting:
                topic, payload = self._waiting.popleft()
            else:
                topic, _ = self._skipped.popitem()
                payload = self._node.retained_value(topic) or b""
            key = key_of(topic)
            if classify(topic).name == "outdone":  # queued, so that it follows the winning setting
                self._documents.conflicts.take(topic, payload)
            elif payload:
                try:
                    await self._apply(key, read_document(self._trust, topic, payload))
                except (SettingError, ManifestSignatureError, DocumentRefusedError) as error:
                    logger.warning("%s: setting %s: %s", self._node.device, key, error)
            elif self._trust is not None:  # the mesh has dropped a revoked operator's setting
                self._restore(key, b"")

    def _decode(self, name: str, payload: bytes, data: bytes) -> _CurrentSetting:
        """Decode a setting from its signed bytes, and check that it matches its topic.

        Raises:
            SettingError: The setting is invalid, or is for another key or site.
        """
        setting = read_setting(data)
        if (setting.site, setting.key) != (self._here.site, name):
            raise SettingError(f"it is for {setting.key} of site {setting.site}")
        return _CurrentSetting(setting, payload)

    async def _apply(self, key: str, document: Document) -> None:
        """Apply a setting if it wins against the known ones; otherwise record it as superseded.

        Raises:
            DocumentRefusedError: The signing key has been replaced.
            SettingError: The setting is invalid, or there are too many settings.
        """
        new, current = self._decode(key, document.payload, document.data), self._current.get(key)
        if current is not None and current.payload == new.payload:
            return
        try:
            self._rules.was_accepted(key, document)
        except SupersededError:
            self._restore(key, new.payload)
            await self._documents.conflicts.learn(key, new.payload)
            return
        if current is None and len(self._current) >= SETTINGS_MAX:
            raise SettingError(f"there are {SETTINGS_MAX} others already")
        self._current[key] = new
        self._expose(key)
        who = document.version.operator or "a program"
        self._note(f"{who} set {format_key(key)} to {new.setting.shown}")
        store = partial(self._rules.store, key, document, counts_at_once=True)
        await self._late_writes.write(key, store, f"setting {key} is lost at a restart")

    def _restore(self, key: str, loser: bytes) -> None:
        """Republish the winning setting while its topic retains the losing payload."""
        if key in self._current:
            self._documents.restore(self._topic(key), self._current[key].payload, loser)

    def _expose(self, key: str) -> None:
        """Expose the effective value of a changed setting to programs. A device-specific value takes precedence."""
        name = key.rpartition("/")[2]
        own, general = (self._current.get(each) for each in (f"{self._node.device}/{name}", name))
        effective = own if own is not None and own.setting.read() is not None else general
        value = None if effective is None else effective.setting.read()
        self._world.settings.set(name, value)
        self._on_value(name, value)
        payload = b"" if value is None or effective is None else bytes(effective.setting.value)
        try:
            self._node.publish_nowait(f"{SETTING_TOPIC}{name}", payload, qos=1, retained=True)
        except Refused as error:
            logger.warning("%s: setting %s was not published: %s", self._node.device, name, error)

    def _topic(self, key: str) -> str:
        device, _, name = key.rpartition("/")
        return setting_topic(site=self._here.site, name=name, device=device)
