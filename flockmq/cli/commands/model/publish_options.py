"""The options that `flockmq model publish` and `flockmq swarm publish` share."""

from typing import Annotated, Any

import typer

from flockmq.cli.arguments import number_option
from flockmq.cli.commands.model.options import (
    Days,
    IgnoreReaders,
    Wait,
    Within,
)
from flockmq.cli.connection.options import with_options

CANARY_SHARE = number_option(
    min=0,
    max=1,
    help="Fraction of devices that update first (the canaries), from 0 to 1. With 0, all devices update at once. "
    "The rollout stops if a device rejects the version, or if three of these canaries are lost.",
)
HEALTH_WINDOW = number_option(
    min=0,
    max=86_400,
    help="Number of seconds for which a device monitors the version, starting at its first inference. "
    "During that time, any inference that fails is repeated with the previous version.",
)
ERROR_SHARE = number_option(
    min=0, max=1, help="Fraction of inferences that may fail before a device rolls back."
)
LATENCY_FACTOR = number_option(
    min=0,
    max=1e6,
    help="Maximum inference time, as a multiple of the previous version's, plus 10 ms. Use 0 for no limit.",
)
ERROR_FACTOR = number_option(
    min=0,
    max=1e6,
    help="Maximum forecast error, as a multiple of the previous version's. Use 0 for no limit. "
    "This check needs Python features with an outcome() method. The health window must be at least 480 s, "
    "and at least 15 times the forecast horizon.",
)


def _to_settings(
    *,
    days: Days = 365,
    counter: Annotated[
        int | None,
        typer.Option(
            min=1, help="Sequence number of the publication; by default the current counter plus 1."
        ),
    ] = None,
    after: Annotated[
        int | None,
        typer.Option(
            min=0,
            help="Publish only if this is still the current counter. With 0, publish only if there is no version yet.",
        ),
    ] = None,
    first: Annotated[
        bool, typer.Option("--first", help="Publish only if the fleet has no version yet.")
    ] = False,
    upload: Annotated[
        bool,
        typer.Option(
            help="Upload the files to a device first; not needed if one already has them."
        ),
    ] = True,
    canary_share: Annotated[float | None, CANARY_SHARE] = None,
    health_window: Annotated[float | None, HEALTH_WINDOW] = None,
    error_share: Annotated[float | None, ERROR_SHARE] = None,
    latency_factor: Annotated[float | None, LATENCY_FACTOR] = None,
    error_factor: Annotated[float | None, ERROR_FACTOR] = None,
    replace_cases: Annotated[
        bool,
        typer.Option(
            "--replace-cases",
            help="Drop the test cases of earlier versions, so that only this version's test cases apply.",
        ),
    ] = False,
    ignore_readers: IgnoreReaders = False,
    site: Annotated[
        list[str] | None,
        typer.Option(
            help="Publish to this site through the backbone broker at --host. "
            "Use `all` for every site. May be repeated."
        ),
    ] = None,
    wait_for: Wait = 0,
    within: Within = 300,
) -> Any:
    from flockmq.cli.commands.model.publish import PublishSettings  # noqa: PLC0415 - slow to import, and `--help` does not need it

    rollout = {
        "canary_share": canary_share,
        "health_window_s": health_window,
        "error_share_max": error_share,
        "latency_factor_max": latency_factor,
        "error_factor_max": error_factor,
        "ignores_readers": ignore_readers or None,
    }
    return PublishSettings(
        days,
        counter=counter,
        after=after,
        first=first,
        upload=upload,
        rollout={key: value for key, value in rollout.items() if value is not None},
        devices=wait_for,
        wait_s=within,
        sites=tuple(site or ()),
        replace_cases=replace_cases,
    )


publishes = with_options(settings=_to_settings)
"""Gives a command these options, which it receives as the `PublishSettings` in its parameter `settings`."""
