"""Home Assistant MQTT discovery: announces this device, so that it appears there without any set-up.

Most entities read topics of the topic contract. A Home Assistant template sees only one message at a time, so three
aggregates need their own topics: the obstacles in sight, the rules whose alerts are on, and the silent readings. These
topics and the discovery payload are retained, so Home Assistant knows the current state after a restart. They remain
when the device stops, so that it is shown as unavailable. No name or text can inject code into a template: most
templates are fixed, and `values.py` escapes field names.

Source: https://www.home-assistant.io/integrations/mqtt/#mqtt-discovery
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from flockmq.features.home_assistant.entities import DeviceEntities
from flockmq.version import version
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.interfaces.sensor import WORKING_STATES, silent_sensors
from flockmq_agent.core.optional_names.home_assistant import device_id, topics_below
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import SilentReadingsEvent
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.config.device_config import HttpConfig
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext

INTERVAL_S: Final = 1.0
"""Interval between checks for changes to publish. It also limits the disk writes that a busy road causes."""
REPEAT_S: Final = 60.0
"""Interval between attempts to republish values that are no longer retained. Another device may have deleted them while
this device was offline, or the quota for retained values may be used up."""
DETAILED_MAX: Final = 64
"""Maximum number of obstacles listed in detail. Home Assistant does not record attributes above 16 KiB."""

FORMER_MAX: Final = 64
"""Maximum number of deletion markers for entities of removed sensors, rules and so on. The markers are repeated because
Home Assistant may have been offline at the time of removal. The value is an estimate, not measured."""

_READING: Final = "reading_"
"""Key prefix of the entities for values in readings."""
_SENSOR: Final = "sensor_"
"""Key prefix of the entities for sensors."""
_RULE: Final = "rule_"
"""Key prefix of the entities for rules."""
_HOURLY: Final = "hourly_"
"""Key prefix of the entities for hourly counts."""
_PICTURE: Final = "picture_"
"""Key prefix of the entities for camera images."""
_MODEL_FILE: Final = Path("/proc/device-tree/model")
_AVAILABILITY: Final = "{{ 'online' if value_json.state == 'up' else 'offline' }}"


class _DiscoveryPayload(msgspec.Struct):
    """A previously published discovery payload."""

    components: dict[str, dict[str, Any]] = {}


class HomeAssistantPart(Part):
    """Publishes the discovery payload and aggregate topics of a device that has `[home_assistant]`."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._world = context.world
        self._has_sensors = bool(context.sensors)
        self._silent: Sequence[str] = ()
        """The ids of the readings that are silent."""
        config = context.config
        assert config.home_assistant is not None, "there is [home_assistant]"
        self._prefix = config.home_assistant.prefix
        self._model = config.model.name if config.model is not None else None
        self._rules = [rule.name for rule in config.rule]
        self._hourly = [hourly.name for hourly in config.hourly]
        self._sensors = [sensor.name for sensor in config.sensors if sensor.name]
        self._cameras = [
            sensor.name or UNNAMED
            for sensor in config.sensors
            if sensor.options.get("pictures") == "fleet"  # other cameras publish no images
        ]
        self._page_url = _page_url(config.http)
        self._full_tables: dict[str, str] = {}
        """By table: the common prefix of the names that have filled it; empty if the table has free slots."""

    def listens(self) -> Listeners:
        return {SilentReadingsEvent: self._on_silent}

    def _on_silent(self, silent: SilentReadingsEvent) -> None:
        self._silent = [id_for(name) for name in silent.readings]

    def runs(self) -> PartTasks:
        return {"Home Assistant": self._run}

    def report(self, report: dict[str, Any]) -> None:
        report["crowds"] |= self._full_tables

    async def _run(self) -> None:
        """Publish changes until cancelled."""
        local_device = self._local_device
        site, device = local_device.site, local_device.device
        topics = topics_below(self._prefix, site, device)
        config_topic, obstacles_topic, rules_topic, silent_topic = topics
        described = _description(site, device, self._model, obstacles_topic, self._page_url)
        before = self._described_before(config_topic)
        entities = DeviceEntities(site, device, self._rules, self._hourly, before)
        fixed = described["components"] | entities.of_rules() | entities.of_hourly()
        fixed |= self._while_up(
            self._sensor_entities() | self._rule_entities(rules_topic) | self._picture_entities()
        )
        fixed |= _former_entities(before, fixed)
        description = b""
        published: dict[str, bytes] = {}
        repeat_at = 0.0
        while True:
            if time.monotonic() >= repeat_at:
                repeat_at = time.monotonic() + REPEAT_S
                retained = local_device.node.retained_value
                published = {
                    key: value for key, value in published.items() if retained(key) == value
                }
            has_changed = entities.find_values(self._world.snapshot(), time.monotonic_ns())
            self._full_tables = {"values in Home Assistant": entities.crowd}
            if has_changed or not description:
                described["components"] = fixed | self._while_reporting(
                    entities.of_values(), silent_topic
                )
                description = orjson.dumps(described)
            values = {config_topic: description, obstacles_topic: orjson.dumps(self._obstacles())}
            if self._rules:
                values[rules_topic] = orjson.dumps(self._alerts())
            if self._has_sensors:
                values[silent_topic] = orjson.dumps(self._silent)
            for topic, payload in values.items():
                if published.get(topic) != payload and self._publish(topic, payload):
                    published[topic] = payload
            await asyncio.sleep(INTERVAL_S)

    def _while_up(self, entities: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
        """Mark entities as unavailable while the device is not up, because its last values are stale then."""
        status = topic_names.status_topic(
            site=self._local_device.site, device=self._local_device.device
        )
        available = {"availability_topic": status, "availability_template": _AVAILABILITY}
        return {
            key: entity | available if "unique_id" in entity else entity
            for key, entity in entities.items()
        }

    def _while_reporting(
        self, values: dict[str, dict[str, Any]], silent_topic: str
    ) -> dict[str, dict[str, Any]]:
        """Like `_while_up`, but also mark the values of a reading as unavailable while the reading is silent."""
        entities = self._while_up(values)
        for key, entity in values.items():
            if self._has_sensors and key.startswith(_READING) and "unique_id" in entity:
                # The name has only characters that are safe in templates.
                name = entity["state_topic"].rpartition("/")[2]
                is_heard = f"{{{{ 'offline' if '{name}' in value_json else 'online' }}}}"
                needed = [
                    {"topic": entities[key]["availability_topic"], "value_template": _AVAILABILITY},
                    {"topic": silent_topic, "value_template": is_heard},
                ]
                entities[key] = entity | {"availability": needed, "availability_mode": "all"}
        return entities

    def _sensor_entities(self) -> dict[str, dict[str, Any]]:
        """Return a problem entity for each named sensor, which is on while the sensor delivers nothing."""
        site, device = self._local_device.site, self._local_device.device
        entities: dict[str, dict[str, Any]] = {}
        for name in self._sensors:  # the names have only characters that are safe in templates
            state = f"value_json.sensors['{name}']"
            entities[f"{_SENSOR}{name}"] = {
                "platform": "binary_sensor",
                "name": f"Sensor {name}",
                "device_class": "problem",
                "entity_category": "diagnostic",
                "unique_id": f"{device_id(site, device)}_{_SENSOR}{name}",
                "state_topic": topic_names.resources_topic(site=site, device=device),
                "value_template": f"{{{{ 'OFF' if {state} in {WORKING_STATES} else 'ON' }}}}",
            }
        return entities

    def _rule_entities(self, topic: str) -> dict[str, dict[str, Any]]:
        """Return a binary sensor per rule that shows whether an alert is on; an event is lost while offline."""
        site, device = self._local_device.site, self._local_device.device
        return {
            f"{_RULE}{rule}_on": {
                "platform": "binary_sensor",
                "name": f"Rule {rule} is on",
                "unique_id": f"{device_id(site, device)}_{_RULE}{rule}_on",
                "state_topic": topic,
                "value_template": f"{{{{ 'ON' if value_json['{rule}'] else 'OFF' }}}}",
            }
            for rule in self._rules
        }

    def _alerts(self) -> dict[str, list[str]]:
        """Return for each rule the values whose alert is on."""
        active: dict[str, list[str]] = {rule: [] for rule in self._rules}
        for (rule, device, _), alert in sorted(self._world.snapshot().alerts.items()):
            if rule in active and alert.message.state == "on" and len(active[rule]) < DETAILED_MAX:
                active[rule].append(f"{device}/{alert.message.shown_name}")
        return active

    def _picture_entities(self) -> dict[str, dict[str, Any]]:
        """Return an image entity for each camera whose images may leave the device."""
        site, device = self._local_device.site, self._local_device.device
        return {
            f"{_PICTURE}{name}": {
                "platform": "image",
                "name": f"Picture {name}",
                "unique_id": f"{device_id(site, device)}_{_PICTURE}{name}",
                "image_topic": topic_names.picture_topic(site=site, device=device, sensor=name),
                "content_type": "image/jpeg",
            }
            for name in self._cameras
        }

    def _described_before(self, config_topic: str) -> dict[str, dict[str, Any]]:
        """Return the entities of the retained discovery payload from before this start, by key."""
        retained = self._local_device.node.retained_value(config_topic)
        try:
            payload = msgspec.json.decode(retained or b"{}", type=_DiscoveryPayload)
        except msgspec.MsgspecError:  # another program published the payload
            return {}
        return payload.components

    def _publish(self, topic: str, payload: bytes) -> bool:
        """Publish a retained value. Return False if a limit refuses it; the next round retries."""
        try:
            self._local_device.node.publish_nowait(topic, payload, qos=1, retained=True)
        except Refused:
            return False
        return True

    def _obstacles(self) -> dict[str, Any]:
        """Return the obstacles that this device sees. Distances are left out, because they change constantly.

        If there are none while a sensor is silent, the number is unknown (None).
        """
        world = self._world.snapshot()
        obstacles, resources = world.obstacles, world.resources.get(self._local_device.device)
        is_blind = resources is not None and bool(silent_sensors(resources.message.sensors))
        seen = sorted(key for key in obstacles if key[0] == self._local_device.device)
        details = [
            {"id": obstacles[key].name, "kind": event.kind, "approach": event.approach}
            for key in seen[:DETAILED_MAX]
            for event in (obstacles[key].event,)
        ]
        number = None if is_blind and not seen else len(seen)
        return {"number": number, "obstacles": details}


def _former_entities(
    before: dict[str, dict[str, Any]], present: dict[str, dict[str, Any]]
) -> dict[str, dict[str, Any]]:
    """Return deletion markers for the entities of items that device.toml no longer has."""
    former = [
        (key, {"platform": entity["platform"]})
        for key, entity in before.items()
        if key.startswith((_SENSOR, _RULE, _HOURLY, _PICTURE))
        and key not in present
        and "platform" in entity
    ]
    return dict(former[-FORMER_MAX:])


def _machine() -> str:
    """Return the hardware model, such as `Raspberry Pi 4 Model B`, if the kernel reports one."""
    try:
        return _MODEL_FILE.read_text(errors="replace").strip("\0 \n")[:64] or "edge AI device"
    except OSError:
        return "edge AI device"


def _page_url(http: HttpConfig | None) -> str | None:
    """Return the URL of the device's live page; None if it is unknown or other machines cannot reach it."""
    everywhere = ("0.0.0.0", "::", "")  # noqa: S104 - the address is compared, not bound
    if http is None or not http.port or is_loopback(http.host):
        return None
    host = _own_address() if http.host in everywhere else http.host
    if host is None:
        return None
    return f"https://{f'[{host}]' if ':' in host else host}:{http.port}/"


def _own_address() -> str | None:
    """Return this machine's first IPv4 address that others can reach; None if it has none."""
    import ifaddr  # noqa: PLC0415 - few devices need it

    addresses = (ip for adapter in ifaddr.get_adapters() for ip in adapter.ips if ip.is_IPv4)
    usable = (str(ip.ip) for ip in addresses if not str(ip.ip).startswith(("127.", "169.254.")))
    return next(usable, None)


def _description(
    site: str, device: str, model: str | None, obstacles: str, page: str | None
) -> dict[str, Any]:
    """Return the discovery payload. `page` is the address of the device's live page."""
    status = topic_names.status_topic(site=site, device=device)
    available = {"availability_topic": status, "availability_template": _AVAILABILITY}
    components: dict[str, dict[str, Any]] = {
        "connection": {  # this and "state" have no availability, as they report that the device is gone
            "platform": "binary_sensor",
            "name": "Connection",
            "device_class": "connectivity",
            "entity_category": "diagnostic",
            "state_topic": status,
            "value_template": "{{ 'ON' if value_json.state == 'up' else 'OFF' }}",
        },
        "state": {
            "platform": "sensor",
            "name": "State",
            "device_class": "enum",
            "options": ["up", "down", "lost"],
            "entity_category": "diagnostic",
            "state_topic": status,
            "value_template": "{{ value_json.state }}",
        },
        "obstacle": {
            "platform": "binary_sensor",
            "name": "Obstacle",
            "device_class": "occupancy",
            "state_topic": obstacles,
            "value_template": "{{ 'ON' if value_json.number else 'None' if value_json.number == None else 'OFF' }}",
            **available,
        },
        "obstacles": {
            "platform": "sensor",
            "name": "Obstacles",
            "state_class": "measurement",
            "state_topic": obstacles,
            "value_template": "{{ value_json.number }}",
            "json_attributes_topic": obstacles,
            **available,
        },
    }
    if model is not None:
        components["model"] = {
            "platform": "sensor",
            "name": "Model version",
            "entity_category": "diagnostic",
            "state_topic": topic_names.model_status_topic(site=site, device=device, name=model),
            "value_template": "{{ value_json.running or 'none' }}",
            **available,
        }
    for key, component in components.items():
        component["unique_id"] = f"{device_id(site, device)}_{key}"
    if model is None:
        components["model"] = {"platform": "sensor"}  # deletes the entity of an earlier model
    about = {"manufacturer": "flockmq", "model": _machine(), "sw_version": version()}
    if page is not None:
        about["configuration_url"] = page
    return {
        "device": {"identifiers": [device_id(site, device)], "name": device, **about},
        "origin": {"name": "flockmq", "sw_version": version()},
        "components": components,
    }
