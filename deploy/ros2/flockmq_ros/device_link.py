"""The node's MQTT connection to its device. paho's thread receives, and only replaces whole attributes."""

from __future__ import annotations

import json
import os
import socket
import time
from typing import TYPE_CHECKING, Any, Final

import paho.mqtt.client as mqtt

from flockmq_ros.limiter import Limit

if TYPE_CHECKING:
    from flockmq_ros.settings import Settings

DEVICE_TOPIC: Final = "local/flockmq/device"
AROUND_TOPICS: Final = "local/flockmq/floor/+/around"
KEEP_ALIVE_S: Final = 5
RETRY_S: Final = 1


class DeviceLink:
    """A connection that is renewed until `close`.

    Attributes:
        limit: The last command.
        objects: The objects around the robot; None while they are unknown.
    """

    def __init__(self, settings: Settings) -> None:
        self.limit = Limit()
        self.objects: list[dict[str, Any]] | None = None
        self._settings = settings
        self._pose_topic = ""
        self._why_silent = "does not answer; start `flockmq run`, or correct host and port"
        options: dict[str, Any] = {"protocol": mqtt.MQTTv5}
        if versions := getattr(mqtt, "CallbackAPIVersion", None):  # Ubuntu still has paho 1
            options["callback_api_version"] = versions.VERSION2
        self._client = client = mqtt.Client(**options)
        if user := os.environ.get("FLOCKMQ_USER"):
            client.username_pw_set(user, os.environ.get("FLOCKMQ_PASSWORD"))
        client.on_connect, client.on_disconnect = self._on_connect, self._on_disconnect
        client.on_message = self._on_message
        client.reconnect_delay_set(RETRY_S, RETRY_S)
        client.connect_async(settings.host, settings.port, KEEP_ALIVE_S)
        client.loop_start()

    @property
    def problem(self) -> str:
        """Why there is no command; empty if there is one."""
        if self.limit.is_heard(time.monotonic()):
            return ""
        address = f"{self._settings.host}:{self._settings.port}"
        return self.limit.flaw or f"the device on {address} {self._why_silent}"

    def send_pose(self, pose: object) -> None:
        """Publish the reading `pose`."""
        if self._pose_topic:
            self._send(self._pose_topic, pose)

    def send_scan(self, observer: str, scan: object) -> None:
        """Publish an observer's scan."""
        self._send(f"local/flockmq/scan/{observer}", scan)

    def close(self) -> None:
        """Disconnect."""
        self._client.disconnect()
        self._client.loop_stop()

    def _send(self, topic: str, report: object) -> None:
        if not self.problem:  # reports to a silent device would pile up, and later pass as fresh
            self._client.publish(topic, json.dumps(report))

    def _on_connect(
        self, client: Any, _data: object, _flags: object, reason: Any, *_: object
    ) -> None:
        if reason != 0:
            self._why_silent = f"refuses the node ({reason}); set FLOCKMQ_USER and FLOCKMQ_PASSWORD"
            return
        command = self._settings.command
        self._why_silent = (
            f"sends no command on {command}; check that it runs, and topic in [[command]]"
        )
        client.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.subscribe([(topic, 0) for topic in (DEVICE_TOPIC, AROUND_TOPICS, command)])

    def _on_disconnect(self, *_: object) -> None:
        self.limit, self.objects = Limit(), None

    def _on_message(self, _client: object, _data: object, message: Any) -> None:
        if message.topic == self._settings.command:
            lease = dict(getattr(message.properties, "UserProperty", ())).get("lease", "")
            self.limit = self.limit.renewed(message.payload, lease, time.monotonic())
        elif message.topic == DEVICE_TOPIC:
            names = json.loads(message.payload)
            self._pose_topic = f"flock/v1/{names['site']}/sensor/{names['device']}/pose"
        else:
            self.objects = json.loads(message.payload)
