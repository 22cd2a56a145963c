"""A stand-in for Home Assistant: checks discovery payloads by its documentation, and shows the states of entities.

Knows the documented keys that flockmq uses, by their full names. Its templates are those that are Python as well.
"""

import contextlib
import json
import re
from asyncio import create_task

import aiomqtt

from tests.support.waiting import DEADLINE_S

REQUIRED = {"platform", "unique_id", "state_topic"}
OPTIONAL = {
    "name", "device_class", "entity_category", "value_template", "json_attributes_topic", "availability_topic",
    "availability_template", "availability", "availability_mode",
}  # fmt: skip
PLATFORMS = {
    "binary_sensor": set(),
    "sensor": {"options", "state_class", "unit_of_measurement"},
    "event": {"event_types"},
}
"""The keys that only one platform has."""
CLASSES = {
    "binary_sensor": {"connectivity", "occupancy", "problem"},
    "sensor": {"enum", "temperature"},
    "event": set(),
}
TOPIC = re.compile(r"(?P<prefix>.+)/device/[a-zA-Z0-9_-]+/config")


def checked(payload):
    """Return the entities of a discovery payload by their key; fail if Home Assistant would reject it."""
    found = json.loads(payload)
    assert found.keys() == {"device", "origin", "components"}
    assert found["device"].keys() - {"configuration_url"} == {
        "identifiers", "name", "manufacturer", "model", "sw_version",
    }  # fmt: skip
    assert found["device"]["identifiers"]
    assert found["origin"].keys() <= {"name", "sw_version"}
    assert found["origin"]["name"]
    entities = {}
    for key, component in found["components"].items():
        assert re.fullmatch("[a-zA-Z0-9_-]+", key)
        platform = component["platform"]
        if component.keys() == {"platform"}:
            continue  # deletes the entity
        assert component.keys() >= REQUIRED
        assert component.keys() <= REQUIRED | OPTIONAL | PLATFORMS[platform]
        assert component.get("device_class") in {None, *CLASSES[platform]}
        assert component.get("entity_category") in {None, "diagnostic"}
        if "availability" in component:
            assert "availability_topic" not in component
            assert component["availability_mode"] == "all"
        if "options" in component:
            assert component["device_class"] == "enum"
            assert "state_class" not in component
        entities[key] = component
    ids = [entity["unique_id"] for entity in entities.values()]
    assert len(ids) == len(set(ids))
    return entities


class _Fields(dict):
    """A JSON object, whose values Jinja finds as attributes and as items."""

    __getattr__ = dict.__getitem__


def rendered(template, payload):
    """Return what a template makes of a JSON payload."""
    value = json.loads(payload, object_hook=_Fields)
    expression, _, is_json = re.fullmatch(r"{{ (.*?)( \| (to_json))? }}", template).groups()
    found = eval(expression, {"value_json": value})
    return json.dumps(found) if is_json and found else str(found)


class HomeAssistant:
    """What a Home Assistant shows whose MQTT integration has a discovery prefix."""

    def __init__(self, prefix="homeassistant"):
        self._prefix = prefix
        self.topics = {}
        """The last payload of each topic; deleted ones are absent."""
        self.deleted = []
        """Topics in the order of their deletion."""

    @contextlib.asynccontextmanager
    async def connected(self, port):
        """Connect to a device's broker as a client without memory, as after a restart."""
        self.topics.clear()
        async with aiomqtt.Client("127.0.0.1", port, timeout=DEADLINE_S) as client:
            await client.subscribe("#", 1)
            listening = create_task(self._listen(client))
            yield client
            listening.cancel()

    async def _listen(self, client):
        async for message in client.messages:
            if message.payload:
                self.topics[str(message.topic)] = message.payload
            else:
                self.deleted.append(str(message.topic))
                self.topics.pop(str(message.topic), None)

    def entities(self):
        """Return all discovered entities by their unique id."""
        found = {}
        for topic, payload in self.topics.items():
            match = TOPIC.fullmatch(topic)
            if match and match["prefix"] == self._prefix:
                found |= {entity["unique_id"]: entity for entity in checked(payload).values()}
        return found

    def state(self, unique_id):
        """Return an entity's state as it is shown; None if there is no such entity."""
        entity = self.entities().get(unique_id)
        if entity is None:
            return None
        needed = [
            (each["topic"], each["value_template"]) for each in entity.get("availability", ())
        ]
        if "availability_topic" in entity:
            needed.append((entity["availability_topic"], entity["availability_template"]))
        for topic, template in needed:
            payload = self.topics.get(topic)
            if not payload or rendered(template, payload) != "online":
                return "unavailable"
        payload = self.topics.get(entity["state_topic"])
        state = rendered(entity["value_template"], payload) if payload else "unknown"
        assert state in entity.get("options", [state])
        return state

    def attributes(self, unique_id):
        """Return an entity's attributes."""
        return json.loads(self.topics[self.entities()[unique_id]["json_attributes_topic"]])
