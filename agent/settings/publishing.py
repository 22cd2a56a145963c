"""Signs a setting with an operator's key, and publishes it in a site, or at the broker where sites meet."""

from __future__ import annotations

import asyncio
import contextlib
import os
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq.agent.errors import NoDevice, SettingUnusable
from flockmq.agent.local_topics import SETTINGS_TOPIC
from flockmq.agent.settings.setting import Setting, check_name, encode_value, in_words, read_setting
from flockmq.agent.signed.backbone import (
    SUMMARIES,
    Signatures,
    choose_sites,
    next_counter,
    publish_newest,
    retained_at_backbone,
)
from flockmq.agent.signed.retained import fetch_retained, publish_retained
from flockmq.agent.signed.signer import (
    SIGNED_TOPICS,
    highest_counter,
    sign_document,
)
from flockmq.broker.errors import IdentityUnusable
from flockmq.broker.runtime.wall_clock import wall_ms
from flockmq.broker.signing.model_envelope import (
    SignatureInvalid,
    manifest_in,
    read_envelope,
)
from flockmq.broker.topic_names import setting_topic
from flockmq.broker.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from flockmq.agent.signed.access import FleetAccess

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

    @property
    def key(self) -> str:
        """What tells it from other settings of its site."""
        return f"{self.device}/{self.name}" if self.device else self.name

    @property
    def about(self) -> str:
        """The name, for people."""
        return in_words(self.key)


class SetSetting(msgspec.Struct, omit_defaults=True):
    """The result, for programs."""

    name: str
    site: str
    counter: int
    device: str | None = None


async def publish_setting(access: FleetAccess, change: Change) -> SetSetting:
    """Set something for all devices of a site, through any of them.

    Raises:
        SettingUnusable: Name or value is invalid, or somebody else has changed it.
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
    current = _current(fleet.retained.get(topic))
    if change.after not in {None, _counter(current)}:
        raise _changed(change, current)
    payload, setting = await asyncio.to_thread(
        _sign, access.identity, change, value, fleet.site, current, fleet.retained
    )
    others = await publish_retained(access, topic, payload, "setting")
    for rival in filter(None, map(_current, others)):
        if rival.counter == setting.counter and _digest(rival) > _digest(setting):
            raise _outdone(change, rival)
    return SetSetting(change.name, fleet.site, setting.counter, change.device or None)


async def publish_setting_to_sites(
    access: FleetAccess, change: Change, sites: Sequence[str]
) -> list[SetSetting]:
    """Set something in several sites, at the broker where they meet.

    Raises:
        SettingUnusable: Name or value is invalid, or somebody else has changed it.
        NoDevice: The broker does not answer, or knows no such site.
        FlockmqError: The identity cannot be used.
    """
    check_name(change.name)
    value = encode_value(change.value)
    if access.identity is None:
        raise IdentityUnusable("sites accept only signed settings; add --identity, an operator's")
    signatures = Signatures(access.identity)
    async with access.connect() as client:
        retained = await retained_at_backbone(client, SUMMARIES, *SIGNED_TOPICS)
        chosen, _ = choose_sites(access, retained, sites)
        if change.device:
            for site in chosen:
                _check_device(change, site, await _ask_for_devices(access, site))
        named = {"name": change.name, "device": change.device}
        topics = {setting_topic(site=site, **named): site for site in chosen}
        known = {topic: _signed(topic, retained, signatures) for topic in topics}
        for current in known.values():
            if change.after not in {None, _counter(current)}:
                raise _changed(change, current)
        counter = next_counter(max(map(_counter, known.values())))
        signed = {
            topic: await asyncio.to_thread(
                _sign,
                access.identity,
                change,
                value,
                site,
                known[topic],
                retained,
                counter=counter,
            )
            for topic, site in topics.items()
        }
        payloads = {topic: payload for topic, (payload, _) in signed.items()}
        newest = await publish_newest(client, payloads, signatures)
    for topic, (payload, setting) in signed.items():
        rival = _current(newest[topic]) if newest[topic] != payload else None
        if rival is not None and rival.replaces != _digest(setting):
            raise _outdone(change, rival)
    return [
        SetSetting(change.name, site, counter, change.device or None) for site in topics.values()
    ]


def _signed(topic: str, retained: Mapping[str, bytes], signatures: Signatures) -> Setting | None:
    """Return a setting at the backbone; None without one that an operator has signed."""
    payload = retained.get(topic, b"")
    return _current(payload) if signatures.counter(topic, payload) else None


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


def _sign(
    identity: Path | None,
    change: Change,
    value: bytes,
    site: str,
    current: Setting | None,
    retained: Mapping[str, bytes],
    *,
    counter: int | None = None,
) -> tuple[bytes, Setting]:
    """Return a signed setting with its payload. It is not signed without an identity."""
    now_ms = wall_ms()
    known = highest_counter(retained.get(SETTINGS_TOPIC), change.key)
    setting = Setting(
        site,
        change.name,
        counter or max(_counter(current), known) + 1,
        now_ms,
        msgspec.Raw(value),
        "" if current is None else _digest(current),
        change.device,
    )
    manifest = msgspec.json.encode(setting)
    kind = "device-setting" if change.device else "setting"
    return sign_document(identity, manifest, kind, retained, now_ms), setting


def _current(payload: bytes | None) -> Setting | None:
    """Return a published setting; None without a valid one. The device has checked its signature."""
    with contextlib.suppress(SignatureInvalid, SettingUnusable):
        return read_setting(manifest_in(read_envelope(payload or b"")))
    return None


def _counter(setting: Setting | None) -> int:
    return 0 if setting is None else setting.counter


def _digest(setting: Setting) -> str:
    return sha256(msgspec.json.encode(setting)).hexdigest()


def _changed(change: Change, current: Setting | None) -> SettingUnusable:
    now = "it is not set" if current is None else f"it is {current.shown}, with {current.counter}"
    return SettingUnusable(
        f"--after {change.after}: that is not the current counter of {change.about}, since {now}; `flockmq setting "
        "history` shows who set it"
    )


def _outdone(change: Change, rival: Setting) -> SettingUnusable:
    return SettingUnusable(
        f"somebody has set {change.about} to {rival.shown} at the same time, which counts; set it again to replace that"
    )
