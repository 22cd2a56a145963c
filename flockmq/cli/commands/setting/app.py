"""Names and options of the commands `flockmq setting ...`."""

from typing import Annotated

import typer

from flockmq.cli.arguments import Json
from flockmq.cli.connection.options import ConnectionOptions, connects_to_any_device

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Change settings that all devices read.",
)

OnlyName = Annotated[str | None, typer.Argument(help="Show only this setting.")]
After = Annotated[
    int | None,
    typer.Option(min=0, help="Change it only if its counter still has this value; 0 means unset."),
]
Sites = Annotated[
    list[str] | None,
    typer.Option(
        help="Set it in this site through the backbone broker at --host. Use `all` for every site. May be repeated."
    ),
]


@app.command("set", context_settings={"ignore_unknown_options": True})
@connects_to_any_device
def set_setting(
    name: Annotated[
        str, typer.Argument(help="Name of the setting: 1 to 32 characters of a-z, 0-9 and -.")
    ],
    value: Annotated[
        str, typer.Argument(help="Any JSON, such as 5, true or '\"slow\"'; null unsets it.")
    ],
    connection: ConnectionOptions,
    after: After = None,
    site: Sites = None,
    device: Annotated[
        str,
        typer.Option(
            help="Set it for this device only, overriding the value for all devices; null removes the override."
        ),
    ] = "",
    json: Json = False,
) -> None:
    """Change a setting for all devices, or for one.

    With --identity, the change is signed by that operator.

    With --device, the settings flockmq-zones and flockmq-camera-NAME override the zones and calibrations in
    device.toml. Only the keys that you specify change. See docs/reference/robot-topics.md.
    """
    from flockmq.cli.commands.setting.settings import set_for_all
    from flockmq.cli.output.text import print_result
    from flockmq_agent.fleet.settings.publishing import SettingChange

    change, target = SettingChange(name, value, after, device), connection.target()
    print_result(lambda: set_for_all(target, change, tuple(site or ())), as_json=json)


@app.command()
@connects_to_any_device
def show(connection: ConnectionOptions, name: OnlyName = None, json: Json = False) -> None:
    """Show the settings that a device uses."""
    from flockmq.cli.commands.setting.settings import show as show_settings

    show_settings(connection.target(), name, as_json=json)


@app.command()
@connects_to_any_device
def history(connection: ConnectionOptions, name: OnlyName = None, json: Json = False) -> None:
    """Show who changed which setting, and when. With --json, values are shown in full."""
    from flockmq.cli.commands.setting.settings import history as setting_history

    setting_history(connection.target(), name, as_json=json)


@app.command()
@connects_to_any_device
def restore(
    name: Annotated[str, typer.Argument(help="Name of the setting.")],
    counter: Annotated[int, typer.Argument(help="A counter that `flockmq setting history` shows.")],
    connection: ConnectionOptions,
    device: Annotated[
        str, typer.Option(help="The device, if the setting applies to only one device.")
    ] = "",
    json: Json = False,
) -> None:
    """Restore an earlier value of a setting.

    This also works for calibrations and floor plans.
    """
    from flockmq.cli.commands.setting.settings import restore as restore_setting
    from flockmq.cli.output.text import print_result

    target = connection.target()
    print_result(lambda: restore_setting(target, name, device, counter), as_json=json)


@app.command()
@connects_to_any_device
def confirm(
    operator: Annotated[str, typer.Argument(help="The revoked operator.")],
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Confirm the settings of a revoked operator.

    Signs that operator's floor plans, zones and calibrations, so that the areas they cover count as watched again.
    """
    from flockmq.cli.commands.setting.settings import confirm as confirm_settings
    from flockmq.cli.output.text import print_result

    target = connection.target()
    print_result(lambda: confirm_settings(target, operator), as_json=json)
