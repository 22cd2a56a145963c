"""`flockmq setting`: changes and shows the settings that all devices read."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from rich.table import Table

from flockmq_agent.cli.commands.model.history import print_history
from flockmq_agent.cli.connection.connect import WAIT_S, decoded, first_payload
from flockmq_agent.cli.output.tables import console_for_tables, escaped
from flockmq_agent.cli.output.text import print_json, print_line
from flockmq_agent.contract.errors import NoDevice, SettingError
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC
from flockmq_agent.core.interfaces.commissioning import is_override
from flockmq_agent.core.signed_documents.kinds import format_key
from flockmq_agent.fleet.settings.store import KnownSetting

if TYPE_CHECKING:
    from flockmq_agent.cli.connection.connect import Target
    from flockmq_agent.fleet.settings.publishing import SettingChange, SettingResult

__all__ = ["history", "set_for_all", "show"]


def set_for_all(
    target: Target, change: SettingChange, sites: tuple[str, ...]
) -> list[SettingResult]:
    """Publish a setting in the connected device's site, or in several sites through the backbone.

    Raises:
        FlockmqError: The setting was not published.
    """
    from flockmq_agent.fleet.settings import publishing  # noqa: PLC0415 - the signing code takes 0.1 s to import

    if is_override(change.name):
        from flockmq_agent.sensors.commissioning import as_override  # noqa: PLC0415 - it imports the signing code

        change = as_override(change)
    if sites:
        done = asyncio.run(publishing.publish_setting_to_sites(target.at_backbone(), change, sites))
    else:
        done = [asyncio.run(publishing.publish_setting(target, change))]
    for each in done:
        device = f" for device {each.device}" if each.device else ""
        print_line(f"{each.name} is set{device} at site {each.site}, counter {each.counter}")
    return done


def show(target: Target, name: str | None, *, as_json: bool) -> None:
    """Print the settings that a device uses.

    Raises:
        NoDevice: No device answers.
        SettingError: The named setting is not set.
    """
    known = _known(target)
    chosen = {each: known[each] for each in known if name in {None, each.rpartition("/")[2]}}
    if name is not None and not chosen:
        names = ", ".join(sorted({each.rpartition("/")[2] for each in known}))
        raise SettingError(f"{name} is not set; these settings are: {names or 'none'}")
    if as_json:
        values = {each: setting.value for each, setting in chosen.items()}
        print_json(values)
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
    """Print who changed which setting, newest last.

    Raises:
        NoDevice: No device answers.
    """
    known = {
        each: setting.history
        for each, setting in _known(target).items()
        if name in {None, each.rpartition("/")[2]}
    }
    if as_json:
        print_json(known)
        return
    print_history({format_key(each): known[each] for each in known}, None, ("setting", "value"))


def _known(target: Target) -> dict[str, KnownSetting]:
    payload = asyncio.run(first_payload(target, [SETTINGS_TOPIC], WAIT_S))
    if payload is None:
        raise NoDevice(f"the device on {target} runs an earlier release, which knows no settings")
    return decoded(
        payload, dict[str, KnownSetting], f"{SETTINGS_TOPIC} on {target} has no settings: {{}}"
    )
