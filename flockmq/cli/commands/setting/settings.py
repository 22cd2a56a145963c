"""`flockmq setting`: changes and shows the settings that all devices read."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING

import msgspec
from rich.table import Table

from flockmq.cli.commands.model.history import print_history
from flockmq.cli.connection.connect import WAIT_S, decoded, first_payload
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import print_json, print_line
from flockmq_agent.contract.errors import NoDevice, SettingError
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC
from flockmq_agent.core.interfaces.commissioning import (
    OWN_SETTINGS,
    is_hall,
    is_override,
    is_unknown,
)
from flockmq_agent.core.signed_documents.kinds import format_key
from flockmq_agent.fleet.settings.report import KnownSetting

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target
    from flockmq_agent.fleet.settings.publishing import SettingChange, SettingResult


def set_for_all(
    target: Target, change: SettingChange, sites: tuple[str, ...]
) -> list[SettingResult]:
    """Publish a setting in the connected device's site, or in several sites through the backbone.

    Raises:
        FlockmqError: The setting was not published.
    """
    if is_override(change.name):
        from flockmq.features.commissioning import as_override  # noqa: PLC0415 - it imports the signing code

        change = as_override(change)
    done = _publish(target, change, sites)
    if is_unknown(change.name):
        sys.stderr.write(
            f"warning: only your own programs read {change.name}; flockmq reads {OWN_SETTINGS}. "
            "A later release may use any name that begins with flockmq-\n"
        )
    return done


def restore(target: Target, name: str, device: str, counter: int) -> list[SettingResult]:
    """Publish an earlier value of a setting again, in place of all keys of the present one.

    Raises:
        FlockmqError: The device does not have that value, or it was not published.
    """
    from flockmq_agent.fleet.settings.publishing import SettingChange  # noqa: PLC0415 - the signing code takes 0.1 s to import

    settings, key = known_settings(target), f"{device}/{name}" if device else name
    if key not in settings:
        others = [format_key(other) for other in settings if other.rpartition("/")[2] == name]
        hint = (
            f"choose among {', '.join(others)} with --device"
            if others
            else "see `flockmq setting history`"
        )
        raise SettingError(f"{format_key(key)} has no history; {hint}")
    # A conflict's winner is last.
    versions = {version.counter: version for version in settings[key].history}
    if counter not in versions:
        counters = ", ".join(map(str, versions))
        raise SettingError(
            f"{format_key(key)} has no version with the counter {counter}; its counters are {counters}"
        )
    if (value := settings[key].whole_value(versions[counter])) is None:
        raise SettingError(
            f"the device on {target} has stored only the beginning of that value; try another device with --host"
        )
    return _publish(target, SettingChange(name, bytes(value).decode(), device=device))


def confirm(target: Target, operator: str) -> list[SettingResult]:
    """Publish the saved work of a revoked operator again, with the signature of this one.

    Raises:
        FlockmqError: Nothing of that operator awaits confirmation, or a setting was not published.
    """
    from flockmq_agent.fleet.settings.publishing import SettingChange  # noqa: PLC0415 - the signing code takes 0.1 s to import

    settings = known_settings(target)
    waiting = {key: setting.unconfirmed for key, setting in settings.items() if setting.unconfirmed}
    done = []
    for key, version in waiting.items():
        if version.operator == operator:
            (device, _, name), value = key.rpartition("/"), bytes(settings[key].value).decode()
            done += _publish(target, SettingChange(name, value, version.counter, device))
    if not done:
        others = ", ".join(sorted({change.operator for change in waiting.values()}))
        hint = f"; those of {others} do" if others else ""
        raise SettingError(f"no settings of {operator} await confirmation on {target}{hint}")
    return done


def _publish(
    target: Target, change: SettingChange, sites: tuple[str, ...] = ()
) -> list[SettingResult]:
    from flockmq_agent.fleet.settings import publishing  # noqa: PLC0415 - the signing code takes 0.1 s to import

    if sites:
        done = asyncio.run(publishing.publish_setting_to_sites(target.at_backbone(), change, sites))
    else:
        done = [asyncio.run(publishing.publish_setting(target, change))]
    for publication in done:
        device = f" for device {publication.device}" if publication.device else ""
        print_line(
            f"{publication.name} is set{device} at site {publication.site}, counter {publication.counter}"
        )
    return done


def show(target: Target, name: str | None, *, as_json: bool) -> None:
    """Print the settings that a device uses.

    Raises:
        NoDevice: No device answers.
        SettingError: The named setting is not set.
    """
    settings = known_settings(target)
    chosen = {key: settings[key] for key in settings if name in {None, key.rpartition("/")[2]}}
    if name is not None and not chosen:
        names = ", ".join(sorted({key.rpartition("/")[2] for key in settings}))
        raise SettingError(f"{name} is not set; the following are set: {names or 'none'}")
    if as_json:
        values = {key: setting.value for key, setting in chosen.items()}
        print_json(values)
        return
    if not chosen:
        print_line("nothing is set")
        return
    table = Table("setting", "device", "counter", "value", box=None, pad_edge=False)
    for key, setting in chosen.items():
        counter = setting.counter or (setting.history[-1].counter if setting.history else "")
        device, _, about = key.rpartition("/")
        value = bytes(setting.value).decode()
        if is_hall(about) and value != "null":
            value = "see `flockmq hall show`"
        table.add_row(escaped(about), escaped(device) or "all", str(counter), escaped(value))
    console_for_tables().print(table)


def history(target: Target, name: str | None, *, as_json: bool) -> None:
    """Print who changed which setting, newest last.

    Raises:
        NoDevice: No device answers.
    """
    settings = {
        key: setting
        for key, setting in known_settings(target).items()
        if name in {None, key.rpartition("/")[2]}
    }
    if as_json:
        print_json({key: _with_values(setting) for key, setting in settings.items()})
        return
    print_history(
        {format_key(key): settings[key].history for key in settings}, None, ("setting", "value")
    )


def _with_values(setting: KnownSetting) -> list[dict[str, object]]:
    """Return the entries of a history, each with its `value` if the device still has all of it."""
    entries = [
        (msgspec.to_builtins(version), setting.whole_value(version)) for version in setting.history
    ]
    return [entry | ({} if value is None else {"value": value}) for entry, value in entries]


def known_settings(target: Target) -> dict[str, KnownSetting]:
    """Return the settings that a device knows, by key. Raises NoDevice."""
    payload = asyncio.run(first_payload(target, [SETTINGS_TOPIC], WAIT_S))
    if payload is None:
        raise NoDevice(f"the device on {target} lists no settings; connect to a flockmq device")
    return decoded(
        payload,
        dict[str, KnownSetting],
        f"{SETTINGS_TOPIC} on {target} is not a valid list of settings: {{}}",
    )
