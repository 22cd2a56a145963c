"""The part that handles a device's settings. It loads them lazily, because most fleets have none."""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.local_topics import OPERATOR_KEYS_TOPIC, SETTINGS_TOPIC
from flockmq_agent.core.config.swarm_folder import config_files
from flockmq_agent.core.interfaces.commissioning import (
    STOP_ORDER,
    STOP_SETTING,
    ZONES_SETTING,
    ApplyOverride,
    is_hall,
)
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import HallChangedEvent, NoteEvent, StopSettingEvent
from flockmq_agent.core.parts.protocols import OverridesConfig
from flockmq_agent.core.signed_documents.kinds import SETTING
from flockmq_agent.fleet.settings.halls import Halls

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import CurrentValues, Listeners
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.problems.finding import ProblemFinding
    from flockmq_agent.fleet.settings.overrides import Overrides
    from flockmq_agent.fleet.settings.store import SettingStore
    from flockmq_broker.api.topics import Delivered


class SettingsPart(Part, OverridesConfig):
    """The part that receives operators' settings and passes them to `SettingStore`."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._world = context.world
        tls = context.tls
        self.trust = tls.seals.models if tls is not None and tls.seals is not None else None
        self._state = Path(context.config.state)
        self._note = lambda text: context.parts.emit(NoteEvent(text))
        self._emit = context.parts.emit
        self._halls = Halls(context.world, context.config.floor)
        self._hall_keys: dict[str, list[str]] = {}
        """By the setting of each hall: the keys of `[floor]` that it replaces."""
        self._settings: SettingStore | None = None
        self._overrides: Overrides | None = None
        self._config_files = config_files(has_swarm_folder=bool(context.config.swarm))
        self._followers: dict[str, ApplyOverride] = {}

    def follow(self, name: str, apply: ApplyOverride) -> None:
        """Let a setting override keys of device.toml. Call this before `start`, which applies the stored value."""
        self._followers[name] = apply

    def listens(self) -> Listeners:
        settings = dict.fromkeys(
            ("setting", "device-setting", "unconfirmed-setting"), self._on_setting
        )
        return {**settings, "outdone": self._on_superseded}

    async def start(self) -> None:
        """Restore the stored settings, and apply those that the mesh currently retains."""
        if self.trust is not None:  # a key replaced for a model is invalid for settings too
            for topic, payload, _ in self._local_device.node.retained.entries("flock/v1/+/model/+"):
                self.trust.learn_key(topic, payload)
        if (self._state / SETTING.file).exists():
            self._loaded()
        for kind in ("unconfirmed-setting", "setting", "device-setting"):
            topics = f"flock/v1/{self._local_device.site}/{kind}/#"
            for topic, payload, _ in self._local_device.node.retained.entries(topics):
                self._take(topic, payload)

    def in_force(self) -> dict[str, str]:
        """See `SettingStore.in_force`."""
        return {} if self._settings is None else self._settings.in_force()

    def payload_of(self, key: str) -> bytes:
        """See `SettingStore.payload_of`."""
        return b"" if self._settings is None else self._settings.payload_of(key)

    def current(self, topic_filter: str) -> CurrentValues:
        """Return the report of all settings, or of the operators' keys, to a client that subscribes to it."""
        if topic_filter == OPERATOR_KEYS_TOPIC and self.trust is not None:
            keys = {
                operator: {"number": number, "key": key, "serial": serial}
                for operator, (number, key, serial) in self.trust.newest_keys().items()
                if not self.trust.is_revoked(serial)
            }
            return [(OPERATOR_KEYS_TOPIC, msgspec.json.encode(keys), 1)]
        if topic_filter != SETTINGS_TOPIC:
            return []
        report = b"{}" if self._settings is None else self._settings.report()
        return [(SETTINGS_TOPIC, report, 1)]

    def problems(self) -> list[ProblemFinding]:
        if self._settings is None or self._overrides is None:
            return []
        return [*self._settings.problems(), *self._overrides.problems()]

    def report(self, report: dict[str, Any]) -> None:
        keys: dict[str, list[str]] = {name: [] for name in self._followers if name != ZONES_SETTING}
        keys |= self._overrides.in_force() if self._overrides else {}
        keys |= {name: hall_key for name, hall_key in self._hall_keys.items() if hall_key}
        report |= {"overrides": keys, "config_files": self._config_files} if keys else {}

    async def stop(self) -> None:
        if self._settings is not None:
            await self._settings.close()

    def _on_setting(self, message: Delivered, _: object) -> None:
        self._take(message.topic, message.payload)

    def _take(self, topic: str, payload: bytes) -> None:
        if topic.endswith(f"/{STOP_ORDER}"):
            return  # `stop_signal` keeps these
        if payload or self._settings is not None:
            self._loaded().take(topic, payload)

    def _on_superseded(self, message: Delivered, _: object) -> None:
        """Handle a setting that was superseded by another operator's concurrent change."""
        if self._settings is not None:
            self._settings.take(message.topic, message.payload)

    def _on_value(self, name: str, value: Any) -> None:
        from flockmq_agent.fleet.settings.hall_checks import read_plan  # noqa: PLC0415 - most fleets have no settings

        is_confirmed = name not in self._world.unconfirmed
        if is_hall(name):
            self._halls.put(name, value and read_plan(value), is_confirmed=is_confirmed)
            self._hall_keys[name] = [
                key for key in ("walls", "solid", "zones") if key in (value or ())
            ]
            self._emit(HallChangedEvent())
        elif name == STOP_SETTING:
            self._emit(StopSettingEvent())
        elif self._overrides is not None:
            self._overrides.take(name, value, is_confirmed=is_confirmed)

    def _loaded(self) -> SettingStore:
        if self._settings is None:
            from flockmq_agent.fleet.settings.overrides import Overrides  # noqa: PLC0415 - most fleets have none
            from flockmq_agent.fleet.settings.store import SettingStore  # noqa: PLC0415 - most fleets have none

            self._overrides = Overrides(self._local_device.device, self._followers)
            self._settings = SettingStore(
                self._local_device,
                self._world,
                self.trust,
                self._state,
                self._note,
                self._on_value,
            )
        return self._settings
