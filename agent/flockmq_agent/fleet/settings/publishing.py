"""Signs a setting with an operator's key, and publishes it within a site or at the backbone."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.errors import NoDevice, SettingError
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC, START_TOPIC
from flockmq_agent.contract.messages import PayloadInvalid, Status, decode
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.interfaces.commissioning import (
    STOP_SETTING,
    is_hall,
    is_saved_work,
)
from flockmq_agent.core.signed_documents.backbone import open_backbone_session
from flockmq_agent.core.signed_documents.kinds import SETTING, key_of
from flockmq_agent.core.signed_documents.own_documents import remember_setting
from flockmq_agent.core.signed_documents.resigning import sign_again
from flockmq_agent.core.signed_documents.retained import fetch_retained, publish_retained
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.core.signed_documents.signer import SIGNER_TOPICS, Signer
from flockmq_agent.fleet.settings.hall_checks import checked_hall
from flockmq_agent.fleet.settings.report import KnownSetting
from flockmq_agent.fleet.settings.setting import (
    PRESENT_MAX,
    SETTINGS_MAX,
    WHEN_FULL,
    Setting,
    check_name,
    encode_value,
    read_setting,
)
from flockmq_agent.fleet.settings.stop_set import (
    StopSet,
    means_stop,
    order_filter,
    order_topic,
    read_order,
    seen_with,
)
from flockmq_broker.api.runtime import time_limit, wall_ms
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import classify, parse, setting_topic, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.fleet.settings.stop_set import Order

DEVICES: Final = "flock/v1/+/status/+"
ANSWER_S: Final = 3.0
"""Timeout for a site's first answer. A connected site answers within a second."""
PAUSE_S: Final = 0.5
"""A site's answer counts as complete after this long without a further message. The value is an estimate, not measured.
"""
DEVICES_SHOWN: Final = 10


class SettingChange(NamedTuple):
    """An operator's request to change a setting."""

    name: str
    value: str
    """The new value, as JSON text."""
    after: int | None = None
    """Precondition: the counter that must be current; None accepts any."""
    device: str = ""
    """The single device that the setting applies to; empty for all devices."""
    revise: Callable[[object], str] | None = None
    """If given, it makes the JSON text to publish from the current value, or raises `SettingError`."""


class SettingResult(msgspec.Struct, omit_defaults=True):
    """The machine-readable result of publishing a setting."""

    name: str
    site: str
    counter: int
    device: str | None = None


class SentOrder(NamedTuple):
    """A stop or a `go` that has been sent."""

    site: str
    id: str
    doubt: OutcomeUnknown | None = None
    """Why it may not have arrived, if the device has not confirmed it."""


class _Signed(NamedTuple):
    """A setting that is ready to be published."""

    topic: str
    payload: bytes
    counter: int


class _Unconfirmed(NamedTuple):
    """The saved work of a revoked operator, which a change replaces."""

    sha256: str
    counter: int
    value: object


async def publish_setting(access: FleetAccess, change: SettingChange) -> SettingResult:
    """Publish a setting in one site, through any of its devices.

    Raises:
        SettingError: The name or value is invalid, another operator has changed the setting, or the site has too
            many settings.
        OutcomeUnknown: The setting was sent, but the device has not confirmed it.
        NoDevice: No device answers, or the device refuses the setting.
        FlockmqError: The identity cannot be used.
    """
    value = _checked(change)
    fleet, signer = await _read_fleet(access)
    signed = await _prepare(fleet, signer, change, value)
    await _publish(access, signer, signed)
    return SettingResult(change.name, fleet.site, signed.counter, change.device or None)


async def publish_order(access: FleetAccess, *, is_stop: bool) -> SentOrder:
    """Publish a stop or a `go`. It raises the errors of `publish_setting`, but returns an unknown outcome."""
    fleet, signer = await _read_fleet(access)
    signed = await _prepare_order(fleet, signer, is_stop=is_stop)
    order = SentOrder(fleet.site, read_order(fleet.site, signed.payload).id)
    try:
        await _publish(access, signer, signed)
    except OutcomeUnknown as doubt:
        return order._replace(doubt=doubt)
    return order


async def publish_go_unless_stopped(access: FleetAccess) -> bool:
    """Publish a `go` if no stop of the site is in force, and return whether it was published.

    A stop that is sent meanwhile stays in force, since the `go` has not seen it. See `publish_setting` for the errors.
    """
    fleet, signer = await _read_fleet(access)
    stops = StopSet()
    topic = setting_topic(site=fleet.site, name=STOP_SETTING)
    for order in _known_orders(signer, topic, fleet.retained):
        stops.add(order)
    if not stops.is_stopped:
        await _publish(access, signer, await _prepare_order(fleet, signer, is_stop=False))
    return not stops.is_stopped


async def _read_fleet(access: FleetAccess) -> tuple[FleetSnapshot, Signer]:
    fleet = await fetch_retained(access, [*SIGNER_TOPICS, DEVICES, order_filter(), START_TOPIC])
    if SETTINGS_TOPIC not in fleet.retained:
        raise NoDevice(f"{fleet.device} on {access} lists no settings; connect to another device")
    return fleet, await asyncio.to_thread(Signer, access.identity, fleet.of_all_sites)


async def _prepare_order(fleet: FleetSnapshot, signer: Signer, *, is_stop: bool) -> _Signed:
    value = "true" if is_stop else "null"
    return await _prepare(fleet, signer, SettingChange(STOP_SETTING, value), value.encode())


async def _prepare(
    fleet: FleetSnapshot, signer: Signer, change: SettingChange, value: bytes
) -> _Signed:
    """Check a change against the fleet's state, and sign it."""
    topic = setting_topic(site=fleet.site, name=change.name, device=change.device)
    unconfirmed = _unconfirmed_at_device(topic, fleet.retained[SETTINGS_TOPIC])
    if unconfirmed is None:  # saved work may have outlasted its device
        _check_device(change, fleet.site, fleet.retained)
    _check_capacity([topic], fleet.retained)
    if unconfirmed is None or change.after != unconfirmed.counter:
        signer.check_after(topic, change.after)
    counter = await asyncio.to_thread(signer.next_counter, topic)
    if (change.name, value) == (STOP_SETTING, b"true"):
        # The setting's topic then retains this stop, and not a concurrent `go`, which adds only 1 to its counter.
        counter = max(counter, wall_ms())
    payload = await asyncio.to_thread(
        _sign, signer, topic, change, value, counter, unconfirmed, fleet.retained
    )
    return _Signed(topic, payload, counter)


async def _publish(access: FleetAccess, signer: Signer, signed: _Signed) -> None:
    topic, payload, _ = signed
    further = await sign_again(signer, [topic])
    if is_order := key_of(topic) == STOP_SETTING:
        site = parse(topic)["site"]
        further.insert(0, (order_topic(site, read_order(site, payload).id), payload))
    try:
        others = await publish_retained(
            access, topic, payload, "setting", further, watches=not is_order
        )
    except OutcomeUnknown:  # devices may have it, so the operator's next change must follow it
        await asyncio.to_thread(remember_setting, access.identity, topic, payload)
        raise
    await asyncio.to_thread(remember_setting, access.identity, topic, payload)
    if not is_order:  # concurrent orders all count
        signer.check_conflicts(topic, payload, others)


async def publish_setting_to_sites(
    access: FleetAccess, change: SettingChange, sites: Sequence[str]
) -> list[SettingResult]:
    """Publish a setting to several sites at the backbone.

    Raises:
        SettingError: The name or value is invalid, another operator has changed the setting, or a site has too many
            settings.
        NoDevice: The broker does not answer, or knows no such site; or a site that must list its devices is silent.
        FlockmqError: The identity cannot be used.
    """
    value = _checked(change)
    async with open_backbone_session(access, SETTING, sites) as session:
        topics = [
            setting_topic(site=site, name=change.name, device=change.device)
            for site in session.chosen
        ]
        statuses: dict[str, bytes] = {}
        for site, topic in zip(session.chosen, topics, strict=True):
            if change.device:
                _check_device(change, site, await _ask_for_devices(access, site))
            session.signer.check_after(topic, change.after)
            if _is_go(topic, value):
                statuses |= await _ask_for_devices(access, site)
        _check_capacity(topics, session.retained)
        counter = session.next_counter(topics)
        signed = {
            topic: await asyncio.to_thread(
                _sign,
                session.signer,
                topic,
                change,
                value,
                counter,
                _unconfirmed_at_backbone(topic, session.signer, session.retained),
                {**session.retained, **statuses},
            )
            for topic in topics
        }
        await session.publish(signed)
        for topic, payload in signed.items():
            await asyncio.to_thread(remember_setting, access.identity, topic, payload)
        session.check_conflicts(signed)
    return [
        SettingResult(change.name, site, counter, change.device or None) for site in session.chosen
    ]


def _checked(change: SettingChange) -> bytes:
    """Return the value of a change as compact JSON. Raises SettingError."""
    check_name(change.name)
    value = encode_value(change.value, change.name)
    if value == b"null":
        return value
    if is_hall(change.name):
        if change.device:
            raise SettingError("a floor plan applies to all devices; leave out --device")
        checked_hall(change.name, json.loads(value))
    return value


def _unconfirmed_at_device(topic: str, report: bytes) -> _Unconfirmed | None:
    with contextlib.suppress(ValueError, RecursionError):  # msgspec's errors are ValueErrors
        setting = msgspec.json.decode(report, type=dict[str, KnownSetting]).get(key_of(topic))
        if setting is not None and (version := setting.unconfirmed) is not None:
            return _Unconfirmed(version.sha256, version.counter, json.loads(bytes(setting.value)))
    return None


def _unconfirmed_at_backbone(
    topic: str, signer: Signer, retained: Mapping[str, bytes]
) -> _Unconfirmed | None:
    """Return saved work whose signature no longer counts. That broker checks nothing, so it has kept it."""
    if is_saved_work(parse(topic)["name"]) and signer.current(topic) is None:
        with contextlib.suppress(ManifestSignatureError, SettingError):
            document = read_document(None, topic, retained.get(topic, b""))
            value = read_setting(document.data).read()
            return _Unconfirmed(document.version.sha256, document.version.counter, value)
    return None


def _check_capacity(topics: Iterable[str], retained: Mapping[str, bytes]) -> None:
    """Raise `SettingError` if one of these settings is new and its site already has SETTINGS_MAX."""
    setting_topics = {
        topic for topic in retained if classify(topic).name in {"setting", "device-setting"}
    }
    counts = Counter(parse(topic)["site"] for topic in setting_topics)
    for site in (parse(topic)["site"] for topic in topics if topic not in setting_topics):
        if counts[site] >= SETTINGS_MAX:
            raise SettingError(f"site {site} has {SETTINGS_MAX:,} settings already; {WHEN_FULL}")


def _check_device(change: SettingChange, site: str, retained: Mapping[str, bytes]) -> None:
    """Raise `SettingError` if the change names a device that the site does not have."""
    topics = (parse(topic) for topic in retained if classify(topic).name == "status")
    devices = sorted(ids["device"] for ids in topics if ids["site"] == site)
    if change.device and change.device not in devices:
        others = ", ".join(devices[:DEVICES_SHOWN]) + (
            " and others" * (len(devices) > DEVICES_SHOWN)
        )
        raise SettingError(
            f"site {site} has no device {change.device[:40]!r}; it has: {others or 'none'}"
        )


async def _ask_for_devices(access: FleetAccess, site: str) -> dict[str, bytes]:
    """Fetch the statuses of a site's devices through the backbone, with a temporary subscription interest.

    Raises:
        NoDevice: The site does not answer.
    """
    topic_filter, statuses = f"flock/v1/{site}/status/+", dict[str, bytes]()
    interest_topic = f"flock/v1/{site}/wanted-by/operator/{os.urandom(8).hex()}"
    async with access.connect() as client:
        await client.subscribe(topic_filter)
        await client.publish(interest_topic, msgspec.json.encode({"filters": [topic_filter]}))
        with contextlib.suppress(TimeoutError):
            async with time_limit(ANSWER_S) as limit:
                async for message in client.messages:
                    statuses[message.topic] = message.payload
                    limit.reschedule(asyncio.get_running_loop().time() + PAUSE_S)
        await client.publish(interest_topic, b"")
    if not statuses:
        raise NoDevice(f"site {site} does not answer, so its devices are unknown; try again later")
    return statuses


def _known_orders(signer: Signer, topic: str, retained: Mapping[str, bytes]) -> list[Order]:
    """Return the stops and `go`s that the device has, and of those that the operator has sent anywhere."""
    site = parse(topic)["site"]
    is_order = topic_matcher(order_filter(site))
    payloads = [payload for at, payload in retained.items() if at == topic or is_order(at)]
    if own := signer.last_own(topic):
        payloads.append(own.payload)
    orders = []
    for payload in payloads:
        with contextlib.suppress(ManifestSignatureError, SettingError):
            orders.append(read_order(site, payload))
    return orders


def _is_go(topic: str, value: bytes) -> bool:
    return key_of(topic) == STOP_SETTING and not means_stop(json.loads(value))


def _starts(site: str, retained: Mapping[str, bytes]) -> tuple[tuple[str, ...], str]:
    """Return `present` and `sent_at` for a `go`."""
    sent_at = json.loads(retained.get(START_TOPIC, b"{}")).get("start", "")
    starts = {sent_at}
    for topic, payload in retained.items():
        if classify(topic).name == "status" and parse(topic)["site"] == site:
            with contextlib.suppress(PayloadInvalid):
                if isinstance(status := decode("status", payload), Status) and status.state == "up":
                    starts.add(status.start)
    if len(starts) > PRESENT_MAX:
        raise SettingError(f"a `go` can list only {PRESENT_MAX:,} devices; divide site {site}")
    return tuple(sorted(filter(None, starts))), sent_at


def _sign(
    signer: Signer,
    topic: str,
    change: SettingChange,
    value: bytes,
    counter: int,
    unconfirmed: _Unconfirmed | None,
    retained: Mapping[str, bytes],
) -> bytes:
    """Encode and sign a setting, and return the payload to publish."""
    site, now_ms, replaces = parse(topic)["site"], wall_ms(), signer.replaces(topic)
    if unconfirmed is not None:
        replaces = unconfirmed.sha256
    if change.revise is not None:
        current = None
        if unconfirmed is not None:
            current = unconfirmed.value
            # To keep the other keys would confirm them unseen, and to drop them would lift privacy masks.
            if isinstance(current, dict) and (others := current.keys() - json.loads(value)):
                raise SettingError(
                    f"a revoked operator has saved {', '.join(sorted(others))} in {change.name}; run `flockmq setting "
                    "confirm` first, or give these keys too"
                )
        elif (document := signer.missed(topic) or signer.current(topic)) is not None:
            with contextlib.suppress(SettingError):  # devices have ignored it, too
                current = read_setting(document.data).read()
        value = encode_value(change.revise(current))
    is_order = key_of(topic) == STOP_SETTING
    seen = seen_with(_known_orders(signer, topic, retained)) if is_order else ()
    starts = _starts(site, retained) if _is_go(topic, value) else ((), "")
    setting = Setting(
        site, change.name, counter, now_ms, msgspec.Raw(value), replaces, change.device, seen, *starts
    )  # fmt: skip
    return signer.sign(topic, msgspec.json.encode(setting), now_ms)
