"""The settings of a device, which are only loaded once there is one: most fleets have none."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq.agent.local_topics import SETTINGS_TOPIC
from flockmq.agent.signed.kinds import SETTING

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.agent.publishing.publisher import Publisher
    from flockmq.agent.settings.settings import Settings
    from flockmq.agent.world.world import World
    from flockmq.broker.identity.trust import TlsAt

__all__ = ["DeviceSettings"]


class DeviceSettings:
    """What operators have set for all devices.

    Args:
        publisher: The device's publisher.
        world: Gets the values.
        tls: The device's identity; None if it has none.
        state: Its state folder.
        note: Is called with a sentence about each change.
    """

    def __init__(
        self,
        publisher: Publisher,
        world: World,
        tls: TlsAt | None,
        state: str,
        note: Callable[[str], None],
    ) -> None:
        self._publisher = publisher
        self._world = world
        self._trust = tls.seals.models if tls is not None and tls.seals is not None else None
        self._state = Path(state)
        self._note = note
        self._settings: Settings | None = None

    def start(self) -> None:
        """Resume the settings from before a restart, and take in those that the mesh has now."""
        if self._trust is not None:  # a key that was replaced for a model counts for no setting
            for topic, payload, _ in self._publisher.node.retained_entries("flock/v1/+/model/+"):
                self._trust.learn_key(topic, payload)
        if (self._state / SETTING.file).exists():
            self._loaded()
        for kind in ("setting", "device-setting"):
            topics = f"flock/v1/{self._publisher.site}/{kind}/#"
            for topic, payload, _ in self._publisher.node.retained_entries(topics):
                self.take(topic, payload)

    def take(self, topic: str, payload: bytes) -> None:
        """Take in a message on a topic of class `setting` or `device-setting`."""
        if payload or self._settings is not None:
            self._loaded().take(topic, payload)

    def take_outdone(self, topic: str, payload: bytes) -> None:
        """Take in a setting that lost against one of another operator."""
        if self._settings is not None:
            self._settings.take(topic, payload)

    def current(self, topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return all settings for a client that asks for them."""
        if topic_filter != SETTINGS_TOPIC:
            return []
        report = b"{}" if self._settings is None else self._settings.report()
        return [(SETTINGS_TOPIC, report, 1)]

    def close(self) -> None:
        """Stop."""
        if self._settings is not None:
            self._settings.close()

    def _loaded(self) -> Settings:
        if self._settings is None:
            from flockmq.agent.settings.settings import Settings  # noqa: PLC0415 - most fleets have none

            self._settings = Settings(
                self._publisher, self._world, self._trust, self._state, self._note
            )
        return self._settings
