"""A device's setting store: validates signed settings, persists them, and exposes their values to programs.

`flockmq_agent/core/signed_documents/selection.py` has the validation rules, which all signed documents share. A setting
that loses a conflict is recorded in the history as superseded. A revoked operator's setting is withdrawn at once, and
the last value from another operator applies again. Without identities, a device accepts settings from any program.

Saved work is the exception, since an earlier zone or calibration could start a machine. It stays, marked as
unconfirmed, until another operator signs a successor. `unconfirmed.py` brings it to the devices that never had it.

Values appear in `Snapshot.settings`, and are retained on `local/flockmq/setting/{name}`. A refused setting is a problem
for as long as the mesh retains it. A value that cannot be stored still takes effect, and the write is retried until it
succeeds.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.local_topics import SETTING_TOPIC
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.interfaces.commissioning import (
    OWN_SETTINGS,
    STOP_SETTING,
    is_hall,
    is_override,
    is_saved_work,
    is_unknown,
)
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.signed_documents.deferred_writes import WriteRetrier
from flockmq_agent.core.signed_documents.device_documents import DeviceDocuments
from flockmq_agent.core.signed_documents.kinds import SETTING, format_key, key_of
from flockmq_agent.core.signed_documents.selection import (
    DocumentRefusedError,
    DocumentValidator,
    SupersededError,
    read_document,
)
from flockmq_agent.fleet.settings.hall_checks import checked_hall
from flockmq_agent.fleet.settings.refusals import RefusedSettings
from flockmq_agent.fleet.settings.report import KnownSetting
from flockmq_agent.fleet.settings.setting import SETTINGS_MAX, WHEN_FULL, Setting, read_setting
from flockmq_agent.fleet.settings.unconfirmed import UnconfirmedWork
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import describe_common_prefix, get_logger, start_task
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import TopicError, classify, setting_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.history import PastVersion
    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.security import ModelTrust


logger = get_logger(__name__)

_ORDERS: Final = {"true": "stopped the swarm", "null": "sent a `go`"}
"""What `swarm stop` and `swarm go` are called in the events, by the value that they set."""

WAITING_MAX: Final = 256
"""Maximum number of messages queued behind disk writes. Beyond it the oldest are skipped, and their topics are read
again later."""


class _CurrentSetting(NamedTuple):
    """The setting that is currently in effect for a key, with its published payload."""

    setting: Setting
    payload: bytes
    version: PastVersion
    is_confirmed: bool = True
    """False for saved work whose operator is revoked."""


class SettingStore:
    """The settings of one device.

    Args:
        local_device: This device.
        world: Receives the values.
        trust: Verifies signatures; None if there are no identities.
        state: The device's state folder.
        note: Called with a sentence about each change, for the events of the live page.
        on_value: Called with the name of a setting that may have changed, and its value on this device. The
            world's `unconfirmed` is up to date by then.
    """

    def __init__(
        self,
        local_device: LocalDevice,
        world: World,
        trust: ModelTrust | None,
        state: Path,
        note: Callable[[str], None],
        on_value: Callable[[str, object], None],
    ) -> None:
        self._local_device = local_device
        self._node = local_device.node
        self._world = world
        self._trust = trust
        self._note = note
        self._on_value = on_value
        self._documents = DeviceDocuments(SETTING, local_device, world, trust, state, note)
        self._documents.conflicts.start()
        self._history = self._documents.history
        self._rules = DocumentValidator(self._history, trust)
        self._current: dict[str, _CurrentSetting] = {}
        """The current settings, by `Setting.key` like all keys in this class. Settings for other devices are held too,
        for the history."""
        self._waiting: deque[tuple[str, bytes]] = deque(maxlen=WAITING_MAX)
        self._skipped: dict[str, None] = {}
        """Topics of the messages dropped from the full queue; bounded by the number of topics that the mesh retains."""
        self._changed: set[str] = set()
        """The names of settings whose new value is not exposed yet."""
        self._task: asyncio.Task[None] | None = None
        """The task that processes the queue."""
        self._refused = RefusedSettings(self._node.device, self._node.retained_value)
        self._late_writes = WriteRetrier()
        self._unconfirmed = None if trust is None else UnconfirmedWork(local_device.site, trust)
        self._load_stored()
        if trust is not None:
            trust.on_revocation.append(self._on_revocation)

    def take(self, topic: str, payload: bytes) -> None:
        """Queue a setting, a device's setting or a superseded one (class `outdone`), or apply an unconfirmed one."""
        if classify(topic).name == "unconfirmed-setting":
            # At once, before an earlier hall can count as confirmed.
            self._take_unconfirmed(topic, payload)
            return
        if len(self._waiting) == WAITING_MAX and self._node.retained_value(self._waiting[0][0]):
            self._skipped[self._waiting[0][0]] = None
        self._waiting.append((topic, payload))
        if self._task is None or self._task.done():
            self._task = start_task(self._process_queue(), f"{self._node.device} settings")

    def in_force(self) -> dict[str, str]:
        """Return by topic what identifies each current setting, for comparison with other devices."""
        current = self._current.items()
        return {
            self._topic(key): f"{setting.version.sha256} {setting.is_confirmed}"
            for key, setting in current
        }

    def payload_of(self, key: str) -> bytes:
        """Return the current setting as it was published; empty if there is none."""
        return self._current[key].payload if key in self._current else b""

    def report(self) -> bytes:
        """Return all settings with their history, as JSON."""
        past = self._history.past()
        settings = {}
        for key in sorted({*past, *self._current}):
            current = self._current.get(key)
            settings[key] = KnownSetting(
                current.setting.value if current else msgspec.Raw(b"null"),
                past.get(key, []),
                current.setting.counter if current else 0,
                {digest: msgspec.Raw(value) for digest, value in self._history.values(key).items()},
                current.version if current and not current.is_confirmed else None,
            )
        return msgspec.json.encode(settings)

    def problems(self) -> list[ProblemFinding]:
        """Return problems for settings of revoked operators, for those that cannot be used, and for a full table."""
        findings = self._documents.problems(self._own_problems())
        if len(self._current) >= SETTINGS_MAX:
            what = "the table of settings is full"
            findings.append(
                ProblemFinding(
                    "table",
                    what,
                    describe_common_prefix(self._current),
                    WHEN_FULL,
                    NOTE,
                    about="settings",
                )
            )
        return findings

    async def close(self) -> None:
        """Cancel all background tasks, and store the settings in use."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})
        await self._late_writes.close()
        self._documents.close()

    # Internal.

    def _own_problems(self) -> Iterator[ProblemFinding]:
        for key, (setting, _, version, is_confirmed) in self._current.items():
            name, about = format_key(key), f"setting {key}"
            if not is_confirmed and setting.name != STOP_SETTING:  # a stop holds either way
                yield ProblemFinding(
                    "signed", f"{name} awaits confirmation, so the area that it covers counts as unwatched",
                    f"it was saved by {version.operator}, who has since been revoked",
                    f"let another operator check it, and run `flockmq setting confirm {version.operator}`",
                    about=about,
                )  # fmt: skip
            elif is_unknown(setting.name) and setting.read() is not None:
                yield ProblemFinding(
                    "signed", f"the setting {name} has no effect on flockmq", f"flockmq reads only {OWN_SETTINGS}",
                    "unless a program of yours reads it, set it to null", NOTE, about=about,
                )  # fmt: skip
        yield from self._refused.problems()

    def _load_stored(self, ended: Iterable[str] = ()) -> None:
        """Load the winning stored setting for each key that has no current one.

        `ended` names further keys whose setting was just withdrawn, and may not be in the history yet.
        """
        revoked = self._history.of_revoked()
        for key in sorted({*self._history.past(), *ended} - self._current.keys()):
            unconfirmed = revoked.get(key) if is_saved_work(_name_of(key)) else None
            awaited = unconfirmed or self._history.highest_counter(key)
            for payload in self._history.taken(key):
                with suppress(
                    SettingError, ManifestSignatureError
                ):  # the device's site may have changed
                    document = read_document(None, self._topic(key), payload)
                    if awaited is not None and document.version.sha256 == awaited.sha256:
                        _check_hall(key, document)
                        self._current[key] = self._decode(key, document)._replace(
                            version=self._signed(key, document), is_confirmed=unconfirmed is None
                        )
            self._expose(key)
            if self._trust is not None:
                self._restore(key, b"")
        for key in sorted(
            {*self._current, *(self._unconfirmed.documents if self._unconfirmed else ())}
        ):
            self._review_unconfirmed(key)

    def _take_unconfirmed(self, topic: str, payload: bytes) -> None:
        if self._unconfirmed is None or not payload:
            return
        try:
            key, document = self._unconfirmed.read(payload)
            if document.version.sha256 in self._unconfirmed.documents.get(key, ()):
                return
            self._decode(key, document)
            if key not in self._current or self._current[key].payload != payload:
                _check_hall(key, document)
        except (SettingError, ManifestSignatureError, TopicError) as error:
            logger.warning("%s: %s is ignored: %s", self._node.device, topic, error)
            return
        self._unconfirmed.add(key, document)
        self._review_unconfirmed(key)

    def _review_unconfirmed(self, key: str) -> None:
        """Share a setting if it is a revoked operator's work or replaces such work, and apply what others share."""
        work, current = self._unconfirmed, self._current.get(key)
        if work is None:
            return
        if current and (
            not current.is_confirmed or current.version.replaces in work.of_revoked(key)
        ):
            with suppress(
                ManifestSignatureError
            ):  # it was stored before the device joined this fleet
                work.add(*work.read(current.payload))
                self._documents.restore(work.topic(key, current.version), current.payload, b"")
        awaiting = self._awaiting(
            key, current.version if current and current.is_confirmed else None
        )
        if awaiting is not None and (current is None or current.payload != awaiting.payload):
            self._current[key] = self._decode(key, awaiting)._replace(is_confirmed=False)
            self._expose(key)
        elif (
            current
            and not current.is_confirmed
            and (retained := self._node.retained_value(self._topic(key)))
        ):
            self.take(self._topic(key), retained)  # it may have turned out to be a successor

    def _awaiting(self, key: str, confirmed: PastVersion | None) -> Document | None:
        """Return the revoked operator's work that a confirmed setting does not succeed, if there is any."""
        past = self._history.past().get(key, [])
        return self._unconfirmed.awaiting(key, confirmed, past) if self._unconfirmed else None

    def _on_revocation(self) -> None:
        """Withdraw the settings of revoked operators, and mark their saved work as unconfirmed."""
        ended = [key for key, setting in self._current.items() if self._is_revoked(key, setting)]
        for key in ended:
            if not is_saved_work(_name_of(key)):
                topic, withdrawn = self._topic(key), self._current.pop(key)
                self._documents.stop_restoring(topic)
                if (retained := self._node.retained_value(topic)) and retained != withdrawn.payload:
                    self.take(topic, retained)  # it has lost only against the withdrawn setting
            elif self._current[key].is_confirmed:
                self._current[key] = self._current[key]._replace(is_confirmed=False)
                self._expose(key)
        self._load_stored(ended)

    def _signed(self, key: str, document: Document) -> PastVersion:
        """Return the history's entry of a stored document, which names its operator."""
        past, version = self._history.past().get(key, []), document.version
        return next((earlier for earlier in past if earlier.sha256 == version.sha256), version)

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
                self._refused.discard(topic, payload)
                try:
                    if is_hall(
                        _name_of(key)
                    ):  # in a thread, since a large one would delay commands
                        document = read_document(self._trust, topic, payload)
                        await asyncio.to_thread(_check_hall, key, document)
                    # The operator may have been revoked during that check.
                    await self._apply(key, read_document(self._trust, topic, payload))
                except (SettingError, ManifestSignatureError, DocumentRefusedError) as error:
                    logger.warning("%s: setting %s: %s", self._node.device, key, error)
                    self._refused.add(topic, payload, error)
            elif self._trust is not None:  # the mesh has dropped a revoked operator's setting
                self._restore(key, b"")
            self._expose_changes()

    def _decode(self, name: str, document: Document) -> _CurrentSetting:
        """Decode a setting from its signed bytes, and check that it matches its topic.

        Raises:
            SettingError: The setting is invalid, or is for another key or site.
        """
        setting = read_setting(document.data)
        if (setting.site, setting.key) != (self._local_device.site, name):
            raise SettingError(f"it is for {setting.key} of site {setting.site}")
        return _CurrentSetting(setting, document.payload, document.version)

    async def _apply(self, key: str, document: Document) -> None:
        """Apply a setting if it wins against the known ones; otherwise record it as superseded.

        Raises:
            DocumentRefusedError: The signing key has been replaced.
            SettingError: The setting is invalid, or there are too many settings.
        """
        new, current = self._decode(key, document), self._current.get(key)
        if current is not None and current.payload == new.payload:
            return
        if current is not None and not current.is_confirmed and self._awaiting(key, new.version):
            return  # an earlier value, from a device that never had the revoked operator's
        if (
            current is not None
            and current.is_confirmed
            and current.version.sha256 == new.version.sha256
        ):
            await self._apply_signature(key, document)
            return
        try:
            self._rules.was_accepted(key, document)
        except SupersededError:
            self._restore(key, new.payload)
            await self._documents.conflicts.learn(key, new.payload)
            return
        if current is None and len(self._current) >= SETTINGS_MAX:
            raise SettingError(
                f"the site already has {SETTINGS_MAX} other settings, which is the limit"
            )
        self._current[key] = new
        self._review_unconfirmed(key)
        self._changed.add(_name_of(key))
        self._expose_changes()
        who = document.version.operator or "a program"
        what = f"set {format_key(key)} to {new.setting.shown}"
        if key == STOP_SETTING:
            what = _ORDERS.get(new.setting.shown, what)
        self._note(f"{who} {what}")
        await self._store(key, document)

    async def _apply_signature(self, key: str, document: Document) -> None:
        """Handle another signature of the current setting. The topic must retain one that new devices accept."""
        if self._trust is None or (new := document.signature) is None:
            return
        if not self._trust.is_superseded(new):
            self._current[key] = self._decode(key, document)
            await self._store(key, document)
            return
        old = self._trust.signature_of(self._topic(key), self._current[key].payload)
        if old.keys[-1] > new.keys[-1]:  # a strict order, so that no two devices undo each other
            self._restore(key, document.payload)

    async def _store(self, key: str, document: Document) -> None:
        store = partial(self._rules.store, key, document, counts_at_once=True)
        await self._late_writes.write(key, store, f"setting {key} would be lost at a restart")

    def _restore(self, key: str, loser: bytes) -> None:
        """Republish the winning setting while its topic retains the losing payload."""
        if key in self._current and self._current[key].is_confirmed:
            self._documents.restore(self._topic(key), self._current[key].payload, loser)

    def _expose_changes(self) -> None:
        """Expose the changed settings. An override waits while a hall or its own successor is queued.

        A new board gets the site's earlier settings too, in their order. Its camera must not watch ground by an earlier
        calibration, or behind a shelf that only a later hall has.
        """
        queued = {_name_of(topic) for topic in (*dict(self._waiting), *self._skipped)}
        awaits_hall = any(map(is_hall, queued))
        for name in sorted(self._changed, key=is_override):
            if not (is_override(name) and (awaits_hall or name in queued)):
                self._changed.remove(name)
                self._expose(name)

    def _expose(self, key: str) -> None:
        """Expose the effective value of a changed setting to programs. A device-specific value takes precedence."""
        name = _name_of(key)
        own, general = (self._current.get(key) for key in (f"{self._node.device}/{name}", name))
        effective = own if own is not None and own.setting.read() is not None else general
        value = None if effective is None else effective.setting.read()
        self._world.settings.set(name, value)
        self._world.unconfirmed.discard(name)
        if any(setting and not setting.is_confirmed for setting in (own, effective)):
            self._world.unconfirmed.add(name)
        self._on_value(name, value)
        payload = b"" if value is None or effective is None else bytes(effective.setting.value)
        try:
            self._node.publish_nowait(f"{SETTING_TOPIC}{name}", payload, qos=1, retained=True)
        except Refused as error:
            logger.warning("%s: setting %s was not published: %s", self._node.device, name, error)

    def _topic(self, key: str) -> str:
        device, _, name = key.rpartition("/")
        return setting_topic(site=self._local_device.site, name=name, device=device)


def _name_of(key: str) -> str:
    return key.rpartition("/")[2]


def _check_hall(key: str, document: Document) -> None:
    """Raise `SettingError` if a setting should be a hall, and is none."""
    if is_hall(_name_of(key)) and (value := read_setting(document.data).read()) is not None:
        checked_hall(_name_of(key), value)
