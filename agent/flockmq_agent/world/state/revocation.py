"""`Revocation`: hides what a device has published once its certificate is revoked.

The broker refuses such a device's new messages, but its earlier ones are in the world already. They leave the views,
so that no model or rule acts on them. Their registers stay, because the name may get a new certificate.
"""

from collections.abc import Container, Iterator

from flockmq_agent.contract.messages import DEVICE_OWNED_CLASSES, Obstacle, Payload
from flockmq_agent.world.crdt.registers import Register
from flockmq_agent.world.state.store import WorldStore, view_key
from flockmq_agent.world.views.view import Seen
from flockmq_broker.api.node import MS
from flockmq_broker.api.topics import classify, parse


class Revocation:
    """Knows the revoked devices, and keeps their values out of one world's views."""

    def __init__(self, store: WorldStore) -> None:
        self._store = store
        self._revoked: frozenset[str] = frozenset()

    def set_revoked(self, devices: frozenset[str], *, are_events_signed: bool = False) -> None:
        """Hide the values of these devices, and restore those of devices that have got a new certificate.

        In a fleet with identities nobody may delete another device's status. It stays visible until the device is
        reported as lost, for the sake of MQTT clients.

        Unsigned obstacles return when the name gets a new certificate, because a device that starts later cannot tell
        them from the successor's, and all worlds must agree. That device would refuse obstacles with the revoked
        signature, so signed ones are removed for good.
        """
        store = self._store
        if reissued := self._revoked - devices:
            self._restore(reissued)
        self._revoked = devices
        if not devices:
            return
        self.hide_influence(devices)
        if are_events_signed:
            topics = [topic for topic, _ in store.obstacles.items() if _observer(topic) in devices]
            store.remove(store.obstacles, topics)
        statuses = store.views["status"].frozen()
        visible_devices = {*statuses, *(device for device, _ in store.views["link"].frozen())}
        for device in devices & visible_devices:
            if device not in statuses or statuses[device].state != "up":
                self.hide_device(device)

    def hide_device(self, device: str) -> None:
        """Hide everything that a device has published itself, until it publishes again."""
        self._store.views["status"].set(device, None)
        self._store.hide("link", (device,))
        self.hide_influence((device,))
        self._store.remove_telemetry(device)

    def hide_influence(self, devices: Container[str]) -> None:
        """Hide these devices' values that influence others, such as lessons, model statuses and obstacles."""
        self._store.floor.remove_devices(devices)
        for class_name in DEVICE_OWNED_CLASSES:
            self._store.hide(class_name, devices)

    def trusted_obstacles(self) -> Iterator[tuple[str, Register[Payload]]]:
        """Yield the topic and register of each obstacle whose observer is not revoked, sorted by topic."""
        for topic, entry in self._store.obstacles.items():
            if not self._revoked or _observer(topic) not in self._revoked:
                yield topic, entry.register

    def _restore(self, devices: Container[str]) -> None:
        """Put the hidden obstacles, statuses and named values of these devices back into the views."""
        store = self._store
        for topic, entry in store.obstacles.items():
            ids, event = parse(topic), entry.register.value
            if (
                ids["device"] in devices
                and isinstance(event, Obstacle)
                and (event.state == "present" or event.removes)
            ):
                key, published_ns = (ids["device"], ids["id"]), entry.weight[0] - event.ttl_ms * MS
                store.floor.set_obstacle(
                    key, Seen(*key, event, entry.register.version[1]), published_ns
                )
        for topic, entry in store.retained.items():
            class_name, ids = classify(topic).name, parse(topic)
            if class_name in {"status", *DEVICE_OWNED_CLASSES} and ids["device"] in devices:
                store.handlers.by_class[class_name].store(view_key(ids), entry.register.value)


def _observer(obstacle_topic: str) -> str:
    """Return the device in `.../obstacle/{device}/{id}`. `parse` would slow down each digest."""
    return obstacle_topic.rsplit("/", 2)[1]
