"""`flockmq setting`: changes and shows what all devices read."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import msgspec
from rich.table import Table

from flockmq.agent.cli.backbone_tls import BackboneTls
from flockmq.agent.cli.client import first_payload
from flockmq.agent.cli.model.history import print_history
from flockmq.agent.cli.tables import console_for_tables, escaped
from flockmq.agent.cli.text import print_line
from flockmq.agent.errors import NoDevice, SettingUnusable
from flockmq.agent.local_topics import SETTINGS_TOPIC
from flockmq.agent.settings.publishing import (
    Change,
    SetSetting,
    publish_setting,
    publish_setting_to_sites,
)
from flockmq.agent.settings.settings import KnownSetting
from flockmq.agent.signed.kinds import in_words
from flockmq.broker.identity.credentials import system_moment
from flockmq.broker.identity.trust import Trust

if TYPE_CHECKING:
    from flockmq.agent.cli.client import Target

__all__ = ["history", "set_for_all", "show"]

WAIT_S: Final = 10.0
"""The device answers a subscription at once, unless it is very busy."""


def set_for_all(target: Target, change: Change, sites: tuple[str, ...]) -> list[SetSetting]:
    """Set something in the site of a device, or in several sites.

    Raises:
        FlockmqError: It was not set.
    """
    if sites and target.identity is not None:
        trust = Trust(target.identity, system_moment)
        target = target._replace(tls=BackboneTls(trust))
    if sites:
        done = asyncio.run(publish_setting_to_sites(target, change, sites))
    else:
        done = [asyncio.run(publish_setting(target, change))]
    for each in done:
        device = f" for device {each.device}" if each.device else ""
        print_line(f"{each.name} is set{device} at site {each.site}, counter {each.counter}")
    return done


def show(target: Target, name: str | None, *, as_json: bool) -> None:
    """Print the settings that a device uses.

    Raises:
        NoDevice: No device answers.
        SettingUnusable: Nobody has set this one.
    """
    known = _known(target)
    chosen = {each: known[each] for each in known if name in {None, each.rpartition("/")[2]}}
    if name is not None and not chosen:
        names = ", ".join(sorted({each.rpartition("/")[2] for each in known}))
        raise SettingUnusable(f"{name} is not set; set are: {names or 'none'}")
    if as_json:
        values = {each: setting.value for each, setting in chosen.items()}
        print_line(msgspec.json.encode(values).decode())
        return
    if not chosen:
        print_line("nothing is set")
        return
    table = Table("setting", "device", "counter", "value", box=None, pad_edge=False)
    for each, setting in chosen.items():
        counter = setting.counter or (setting.history[-1].counter if setting.history else "")
        device, _, about = each.rpartition("/")
        value = bytes(setting.value).decode()
        table.add_row(escaped(about), escaped(device) or "all", str(counter), escaped(value))
    console_for_tables().print(table)


def history(target: Target, name: str | None, *, as_json: bool) -> None:
    """Print who has set what, newest last.

    Raises:
        NoDevice: No device answers.
    """
    known = {
        each: setting.history
        for each, setting in _known(target).items()
        if name in {None, each.rpartition("/")[2]}
    }
    if as_json:
        print_line(msgspec.json.encode(known).decode())
        return
    print_history({in_words(each): known[each] for each in known}, None, ("setting", "value"))


def _known(target: Target) -> dict[str, KnownSetting]:
    payload = asyncio.run(first_payload(target, [SETTINGS_TOPIC], WAIT_S))
    if payload is None:
        raise NoDevice(f"the device on {target} runs an earlier release, which knows no settings")
    try:
        return msgspec.json.decode(payload, type=dict[str, KnownSetting])
    except ValueError as error:
        raise NoDevice(f"{SETTINGS_TOPIC} on {target} has no settings: {error}") from None
