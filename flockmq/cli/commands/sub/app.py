"""The options of `flockmq sub`."""

from enum import StrEnum
from typing import Annotated

import typer

from flockmq.cli.arguments import number_option
from flockmq.cli.connection.message_options import Count, Filters, Qos, checked_filters
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_device,
    run_async,
    with_options,
)
from flockmq.cli.connection.session import CommandSession, session_options
from flockmq_agent.contract.errors import ConfigError

app = typer.Typer(rich_markup_mode=None)

MoreFilters = Annotated[
    list[str] | None,
    typer.Option("--topic", "-t", metavar="FILTER", help="A topic filter, as with mosquitto_sub."),
]
FilterOut = Annotated[
    list[str] | None,
    typer.Option(
        "--filter-out", "-T", metavar="FILTER", help="Hide messages that match this filter."
    ),
]
Unsubscribe = Annotated[
    list[str] | None,
    typer.Option("--unsubscribe", "-U", metavar="FILTER", help="Remove a filter from the session."),
]
SubscribeOnly = Annotated[
    bool, typer.Option("--subscribe-only", "-E", help="Exit once subscribed.")
]
Seconds = Annotated[
    float | None,
    number_option(
        "--seconds",
        "-W",
        min=0,
        help="Exit after this time. The exit status is 1 if --count was not reached.",
    ),
]
Since = Annotated[
    str | None,
    typer.Option(metavar="TIME", help="Start with stored messages up to this old, such as 1h."),
]
RetainAsPublished = Annotated[
    bool,
    typer.Option("--retain-as-published", help="Keep the retain flag on live messages too."),
]
RemoveRetained = Annotated[
    bool,
    typer.Option("--remove-retained", help="Show only retained values, and delete them."),
]
AsJson = Annotated[
    bool,
    typer.Option("--json", help="Print one JSON object per message; binary payloads as base64."),
]
PayloadOnly = Annotated[
    bool, typer.Option("--payload-only", help="Print only the raw payloads, one per line.")
]
NoLineEnd = Annotated[
    bool,
    typer.Option("--no-line-end", "-N", help="Print only the raw payloads, without newlines."),
]


class RetainedChoice(StrEnum):
    """The values of `--retained`: show all messages, only retained values, or no retained values."""

    ALL = "all"
    ONLY = "only"
    NONE = "none"


def _past_filters(topic_filters: list[str], since: str) -> list[str]:
    from flockmq_broker.api.runtime import parse_duration

    try:
        parse_duration(since)
    except ValueError as error:
        raise ConfigError(f"--since: {error}") from None
    if special := [topic_filter for topic_filter in topic_filters if topic_filter.startswith("$")]:
        raise ConfigError(
            f"--since cannot be used with filters that begin with $, such as {special[0]}"
        )
    return [f"$past/{''.join(since.split())}/{topic_filter}" for topic_filter in topic_filters]


@app.command()
@connects_to_device
@with_options(session=session_options)
def sub(
    connection: ConnectionOptions,
    topic_filter: Filters = None,
    topic: MoreFilters = None,
    filter_out: FilterOut = None,
    unsubscribe: Unsubscribe = None,
    subscribe_only: SubscribeOnly = False,
    count: Count = None,
    seconds: Seconds = None,
    since: Since = None,
    qos: Qos = 1,
    retained: Annotated[
        RetainedChoice, typer.Option(help="Show only retained values, or none of them.")
    ] = RetainedChoice.ALL,
    retain_as_published: RetainAsPublished = False,
    remove_retained: RemoveRetained = False,
    json: AsJson = False,
    payload_only: PayloadOnly = False,
    no_line_end: NoLineEnd = False,
    *,
    session: CommandSession,
) -> None:
    """Subscribe to topics, and show each message with its age."""
    from flockmq.cli.commands.sub.printer import OutputForm
    from flockmq.cli.commands.sub.sub import MessageSelection
    from flockmq.cli.commands.sub.sub import sub as do_sub

    topic_filters = checked_filters([*(topic_filter or []), *(topic or [])])
    if json and (payload_only or no_line_end):
        other = "--payload-only" if payload_only else "--no-line-end"
        raise ConfigError(f"--json and {other} contradict each other; leave one of them out")
    if session.is_persistent and qos == 2:
        raise ConfigError("--disable-clean-session requires --qos 1; QoS 2 could lose a message")
    if remove_retained and not topic_filters:
        raise ConfigError("--remove-retained requires a FILTER; # is all topics")
    if remove_retained and retained is RetainedChoice.NONE:
        raise ConfigError("--remove-retained and --retained none contradict each other")
    only = None if retained is RetainedChoice.ALL else retained is RetainedChoice.ONLY
    topic_filters = topic_filters or ([] if unsubscribe else ["#"])
    if since is not None:
        if remove_retained or only:
            raise ConfigError("--since shows no retained values; leave it out to get them")
        topic_filters = _past_filters(topic_filters, since)
    selection = MessageSelection(
        topic_filters=topic_filters,
        qos=qos,
        messages_max=0 if subscribe_only else count,
        retained=remove_retained or only,
        seconds=seconds,
        excluded=checked_filters(filter_out),
        unsubscribed=checked_filters(unsubscribe),
        as_published=retain_as_published,
        deletes=remove_retained,
    )
    form = (
        OutputForm.JSON
        if json
        else OutputForm.BYTES
        if no_line_end
        else OutputForm.PAYLOAD
        if payload_only
        else OutputForm.TEXT
    )
    printing = do_sub(
        connection.target(),
        selection,
        form,
        session=session,
    )
    if not run_async(printing):
        raise typer.Exit(1)
