"""Deletes orphaned retained topics: those of removed devices, and those under names that are no longer configured.

`flockmq fleet remove` requests the removal of a device through REMOVE_TOPIC. Any program with write access to that
topic can do the same.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.messages import (
    CLASSES,
    DEVICE_OWNED_CLASSES,
    PayloadInvalid,
    Status,
    decode,
)
from flockmq_agent.core.optional_names.home_assistant import home_assistant_topics
from flockmq_agent.fleet.telemetry.presence import REFUTATION_MAX
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator, Mapping

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.snapshot import Snapshot

logger = get_logger(__name__)


def remove_device(
    local_device: LocalDevice, world: Snapshot, name: bytes, *, revoked: Container[str] | None
) -> dict[str, Any]:
    """End a device's membership, delete the retained topics about it, and return a summary.

    Nothing changes if the device is still alive, or if it is a member whose certificate is still valid. An alert that
    it has raised about another device stays if a live device has the rule, and can end it.

    Args:
        local_device: This device.
        world: This device's snapshot of the world.
        name: The id of the device to remove, from REMOVE_TOPIC.
        revoked: The revoked devices; None if the fleet has no identities. With identities, a device's own topics cannot
            be deleted on its behalf, so its status is marked as removed instead.
    """
    device, site = name.decode(errors="replace"), local_device.site
    alive = {*world.alive(time.monotonic_ns()), local_device.device}
    summary = {"device": device, "topics": 0, "alive": device in alive}
    if device in alive or not topic_names.is_id(device):
        return summary
    if revoked is not None and device in world.members:
        if device not in revoked:
            return summary | {"needs_revocation": True}
        marked = _mark_as_removed(local_device, device)
    else:
        marked = False
    topics = [
        topic_names.link_topic(site=site, device=of, neighbour=to)
        for of, to in world.links
        if device in {of, to}
    ]
    topics += home_assistant_topics(local_device.node, site, device)
    rules = _rules_of(world, alive)
    topics += [
        topic_names.alert_topic(site=site, rule=rule, device=about, name=value)
        for (rule, about, value), heard in world.alerts.items()
        if device == about or (device == heard.message.by and rule not in rules)
    ]
    single = [topic_names.commands_topic(site=site, device=device)]
    if revoked is None:
        # The device may have been the site's gateway, which has a `wanted` topic.
        single += [
            topic_names.status_topic(site=site, device=device),
            topic_names.wanted_topic(site=site, device=device),
        ]
    topics += filter(local_device.node.retained_value, single)
    if revoked is None:
        topics += [topic for _, _, topic in _named(world, site, device)]
    return summary | {"topics": marked + sum(map(local_device.delete, topics))}


def _mark_as_removed(local_device: LocalDevice, device: str) -> bool:
    """Replace a device's status with a `lost` that says it is removed, and outranks other reports of the loss."""
    topic = topic_names.status_topic(site=local_device.site, device=device)
    try:
        status = decode("status", local_device.node.retained_value(topic) or b"")
    except PayloadInvalid:
        return False
    assert isinstance(status, Status)
    removal = msgspec.structs.replace(
        status,
        state="lost",
        refutation=min(status.refutation + 1, REFUTATION_MAX),
        at_ms=local_device.now_ms(),
        by=local_device.device,
        removed=True,
    )
    return local_device.publish(topic, removal)


def delete_former_names(
    local_device: LocalDevice, world: Snapshot, in_use: Mapping[str, set[str]]
) -> None:
    """Delete what this device has published under names that device.toml no longer has."""
    for topic_class, name, topic in _named(world, local_device.site, local_device.device):
        if name not in in_use[topic_class]:
            local_device.delete(topic)


def delete_former_alerts(local_device: LocalDevice, world: Snapshot, own_rules: set[str]) -> None:
    """Delete this device's alerts for rules that no live device has any more."""
    own = [key for key, heard in world.alerts.items() if heard.message.by == local_device.device]
    if not own:
        return
    rules = own_rules | _rules_of(world, world.alive(time.monotonic_ns()))
    for rule, device, name in own:
        if rule not in rules:
            alert = world.alerts[rule, device, name].message
            if alert.state == "on" and alert.done:
                logger.warning(
                    "the rule %s was removed while its alert was on; it had %s, so undo that by hand", rule, alert.done,
                )  # fmt: skip
            local_device.delete(
                topic_names.alert_topic(site=local_device.site, rule=rule, device=device, name=name)
            )


def _rules_of(world: Snapshot, devices: Iterable[str]) -> set[str]:
    """Return the names of the rules that these devices have announced."""
    reports = map(world.resources.get, devices)
    return {rule for heard in reports if heard is not None for rule in heard.message.rules}


def _named(world: Snapshot, site: str, device: str) -> Iterator[tuple[str, str, str]]:
    """Yield (topic class, name, topic) for everything that a device has published under names it chose."""
    for topic_class in DEVICE_OWNED_CLASSES:
        for of, name in getattr(world, CLASSES[topic_class].field):
            if of == device:
                yield topic_class, name, f"flock/v1/{site}/{topic_class}/{device}/{name}"
