"""Signs a setting with an operator's key, and publishes it in a site, or at the broker where sites meet."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.errors import NoDevice, SettingUnusable
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC
from flockmq_agent.core.signed_documents.backbone import meet_sites
from flockmq_agent.core.signed_documents.kinds import SETTING
from flockmq_agent.core.signed_documents.retained import fetch_retained, publish_retained
from flockmq_agent.core.signed_documents.signer import SIGNED_TOPICS, Signer
from flockmq_agent.fleet.settings.setting import (
    SETTINGS_MAX,
    WHEN_FULL,
    Setting,
    check_name,
    encode_value,
)
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.topics.contract import classify, parse
from flockmq_broker.topics.topic_names import setting_topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import FleetAccess

__all__ = ["Change", "SetSetting", "publish_setting", "publish_setting_to_sites"]

DEVICES: Final = "flock/v1/+/status/+"
ANSWER_S: Final = 3.0
"""A site answers within a second, if it is there."""
PAUSE_S: Final = 0.5
"""An answer is complete after such a pause. Guess."""
DEVICES_SHOWN: Final = 10


class Change(NamedTuple):
    """What an operator wants to set."""

    name: str
    value: str
    """JSON."""
    after: int | None = None
    """Only if this is the current counter; None: whatever is current."""
    device: str = ""
    """The only device that reads it; empty: all."""


class SetSetting(msgspec.Struct, omit_defaults=True):
    """The result, for programs."""

    name: str
    site: str
    counter: int
    device: str | None = None


async def publish_setting(access: FleetAccess, change: Change) -> SetSetting:
    """Set something for all devices of a site, through any of them.

    Raises:
        SettingUnusable: Name or value is invalid, somebody else has changed it, or there are too many.
        NoDevice: No device answers, or it refuses the setting.
        FlockmqError: The identity cannot be used.
    """
    check_name(change.name)
    value = encode_value(change.value)
    fleet = await fetch_retained(access, [*SIGNED_TOPICS, SETTINGS_TOPIC, DEVICES])
    if SETTINGS_TOPIC not in fleet.retained:
        raise NoDevice(
            f"{fleet.device} on {access} runs an earlier release, which knows no settings; connect to another device"
        )
    _check_device(change, fleet.site, fleet.retained)
    topic = setting_topic(site=fleet.site, name=change.name, device=change.device)
    _check_room([topic], fleet.retained)
    signer = await asyncio.to_thread(Signer, access.identity, fleet.retained)
    signer.check_after(topic, change.after)
    counter = signer.highest_counter(topic) + 1
    payload = await asyncio.to_thread(_sign, signer, topic, change, value, counter)
    signer.check_rivals(topic, payload, await publish_retained(access, topic, payload, "setting"))
    return SetSetting(change.name, fleet.site, counter, change.device or None)


async def publish_setting_to_sites(
    access: FleetAccess, change: Change, sites: Sequence[str]
) -> list[SetSetting]:
    """Set something in several sites, at the broker where they meet.

    Raises:
        SettingUnusable: Name or value is invalid, somebody else has changed it, or there are too many.
        NoDevice: The broker does not answer, or knows no such site.
        FlockmqError: The identity cannot be used.
    """
    check_name(change.name)
    value = encode_value(change.value)
    async with meet_sites(access, SETTING, sites) as at:
        topics = [
            setting_topic(site=site, name=change.name, device=change.device) for site in at.chosen
        ]
        for site, topic in zip(at.chosen, topics, strict=True):
            if change.device:
                _check_device(change, site, await _ask_for_devices(access, site))
            at.signer.check_after(topic, change.after)
        _check_room(topics, at.retained)
        counter = at.next_counter(topics)
        signed = {
            topic: await asyncio.to_thread(_sign, at.signer, topic, change, value, counter)
            for topic in topics
        }
        await at.publish(signed)
        at.check_rivals(signed)
    return [SetSetting(change.name, site, counter, change.device or None) for site in at.chosen]


def _check_room(topics: Iterable[str], retained: Mapping[str, bytes]) -> None:
    """Raise `SettingUnusable` if one of these settings is new, and its site has all that it may."""
    known = {each for each in retained if classify(each).name in {"setting", "device-setting"}}
    counts = Counter(parse(each)["site"] for each in known)
    for site in (parse(topic)["site"] for topic in topics if topic not in known):
        if counts[site] >= SETTINGS_MAX:
            raise SettingUnusable(f"site {site} has {SETTINGS_MAX:,} settings already; {WHEN_FULL}")


def _check_device(change: Change, site: str, retained: Mapping[str, bytes]) -> None:
    """Raise `SettingUnusable` if a site does not know the device that is meant."""
    topics = (parse(topic) for topic in retained if classify(topic).name == "status")
    known = sorted(ids["device"] for ids in topics if ids["site"] == site)
    if change.device and change.device not in known:
        others = ", ".join(known[:DEVICES_SHOWN]) + (" and others" * (len(known) > DEVICES_SHOWN))
        raise SettingUnusable(
            f"site {site} has no device {change.device[:40]!r}; it has: {others or 'none'}"
        )


async def _ask_for_devices(access: FleetAccess, site: str) -> dict[str, bytes]:
    """Let a site tell the statuses of its devices at the broker where sites meet.

    Raises:
        NoDevice: It does not answer.
    """
    topic_filter, found = f"flock/v1/{site}/status/+", dict[str, bytes]()
    asker = f"flock/v1/{site}/wanted-by/operator/{os.urandom(8).hex()}"
    async with access.connect() as client:
        await client.subscribe(topic_filter)
        await client.publish(asker, msgspec.json.encode({"filters": [topic_filter]}))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S) as limit:
                async for message in client.messages:
                    found[message.topic] = message.payload
                    limit.reschedule(asyncio.get_running_loop().time() + PAUSE_S)
        await client.publish(asker, b"")
    if not found:
        raise NoDevice(f"site {site} does not answer, so nobody knows its devices; try again later")
    return found


def _sign(signer: Signer, topic: str, change: Change, value: bytes, counter: int) -> bytes:
    """Return a setting as it is published."""
    site, now_ms, replaces = parse(topic)["site"], wall_ms(), signer.replaces(topic)
    setting = Setting(
        site, change.name, counter, now_ms, msgspec.Raw(value), replaces, change.device
    )
    return signer.sign(topic, msgspec.json.encode(setting), now_ms)
