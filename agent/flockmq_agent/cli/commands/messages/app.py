"""Names and options of the commands that publish, show, record and replay messages."""
# ruff: noqa: FBT002, PLC0415 - typer makes flags of boolean parameters; each command imports what it needs when called

import os
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from flockmq_agent.cli.arguments import Json, number_option, path_option
from flockmq_agent.cli.commands.messages.property_options import PropertyOptions, property_options
from flockmq_agent.cli.connection.options import (
    ConnectionOptions,
    connects_to_device,
    run_async,
    with_options,
)
from flockmq_agent.cli.connection.session import ClientId, CommandSession, session_options
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import expanded

__all__ = ["messages_app"]

messages_app = typer.Typer(rich_markup_mode=None)

Filters = Annotated[
    list[str] | None,
    typer.Argument(metavar="FILTER", help="Topic filters, such as home/#; by default all topics."),
]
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
Count = Annotated[
    int | None, typer.Option("--count", "-C", min=1, help="Exit after this many messages.")
]
Seconds = Annotated[
    float | None,
    number_option(
        "--seconds",
        "-W",
        min=0,
        help="Exit after this time; with status 1 if --count was not reached.",
    ),
]
Since = Annotated[
    str | None,
    typer.Option(metavar="TIME", help="Start with stored messages up to this old, such as 1h."),
]
Qos = Annotated[int, typer.Option("--qos", "-q", min=0, max=2, help="Quality of service.")]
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
    typer.Option("--no-line-end", "-N", help="Print only the raw payloads, without line ends."),
]
Topic = Annotated[
    str | None,
    typer.Argument(metavar="TOPIC", help="Topic, such as home/lamp.", show_default=False),
]
TopicOption = Annotated[
    str | None,
    typer.Option("--topic", "-t", metavar="TOPIC", help="The topic, as with mosquitto_pub."),
]
MessageText = Annotated[
    str | None,
    typer.Argument(metavar="MESSAGE", help="The message; write -- before one that begins with -."),
]
MessageOption = Annotated[
    str | None,
    typer.Option("--message", "-m", metavar="MESSAGE", help="The message, as with mosquitto_pub."),
]
MessageFile = Annotated[
    Path | None, path_option("--file", "-f", help="Publish the content of this file.")
]
Stdin = Annotated[
    bool, typer.Option("--stdin", "-s", help="Publish all of standard input as one message.")
]
Lines = Annotated[bool, typer.Option("--lines", "-l", help="Publish each line of standard input.")]
Repeat = Annotated[int, typer.Option(min=1, help="Publish the message this many times.")]
RepeatDelay = Annotated[
    float, number_option(min=0, metavar="SECONDS", help="Delay between repetitions, with --repeat.")
]
RecordingFile = Annotated[
    Path, typer.Argument(parser=expanded, metavar="FILE", help="The recording.")
]


class RetainedChoice(StrEnum):
    """The values of `--retained`: show all messages, only retained values, or no retained values."""

    ALL = "all"
    ONLY = "only"
    NONE = "none"


def _checked_filters(topic_filters: list[str] | None) -> list[str]:
    from flockmq_broker.api.topics import TopicError, check_topic_filter

    try:
        for topic_filter in topic_filters or []:
            check_topic_filter(topic_filter)
    except TopicError as error:
        raise typer.BadParameter(str(error)) from None
    return topic_filters or []


def _past_filters(topic_filters: list[str], since: str) -> list[str]:
    from flockmq_broker.api.runtime import parse_duration

    try:
        parse_duration(since)
    except ValueError as error:
        raise ConfigError(f"--since: {error}") from None
    if special := [each for each in topic_filters if each.startswith("$")]:
        raise ConfigError(f"--since is not for filters that begin with $, such as {special[0]}")
    return [f"$past/{''.join(since.split())}/{each}" for each in topic_filters]


@messages_app.command("watch", help="Another name for `flockmq sub`.")
@messages_app.command()
@connects_to_device
@with_options(session=session_options)
def sub(
    context: typer.Context,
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
    from flockmq_agent.cli.commands.messages.printer import OutputForm
    from flockmq_agent.cli.commands.messages.sub import MessageSelection
    from flockmq_agent.cli.commands.messages.sub import sub as do_sub

    topic_filters = _checked_filters([*(topic_filter or []), *(topic or [])])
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
        excluded=_checked_filters(filter_out),
        unsubscribed=_checked_filters(unsubscribe),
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
        stops_if_refused=context.info_name != "watch" or since is not None,
        session=session,
    )
    if not run_async(printing):
        raise typer.Exit(1)


@messages_app.command()
@connects_to_device
@with_options(properties=property_options)
def pub(
    connection: ConnectionOptions,
    topic: Topic = None,
    message: MessageText = None,
    topic_option: TopicOption = None,
    message_option: MessageOption = None,
    file: MessageFile = None,
    stdin: Stdin = False,
    lines: Lines = False,
    delete: Annotated[
        bool,
        typer.Option("--delete", help="Delete the topic's retained value, by an empty message."),
    ] = False,
    repeat: Repeat = 1,
    repeat_delay: RepeatDelay = 0.0,
    retain: Annotated[
        bool, typer.Option("--retain", "-r", help="Keep the message for later subscribers.")
    ] = False,
    qos: Qos = 1,
    client_id: ClientId = None,
    *,
    properties: PropertyOptions,
) -> None:
    """Publish a message, and wait until the device has accepted it.

    QoS 0 has no acknowledgement, so the default is QoS 1.
    """
    from flockmq_agent.cli.commands.messages.pub import Repetition, check_topic, content_of
    from flockmq_agent.cli.commands.messages.pub import pub as do_pub

    if topic is not None and topic_option is not None:
        raise ConfigError("TOPIC and --topic contradict each other; leave one of them out")
    topic = topic_option if topic is None else topic
    if topic is None:
        raise ConfigError("give a TOPIC, such as home/lamp")
    given = [value is not None for value in (message, message_option, file)]
    if [*given, stdin, lines, delete].count(True) != 1:
        raise ConfigError("give one of MESSAGE, --file, --stdin, --lines and --delete")
    if lines and repeat > 1:
        raise ConfigError("--lines and --repeat contradict each other; leave one of them out")
    asks_password = connection.user is not None and connection.password_file is None
    if (stdin or lines) and asks_password:
        raise ConfigError("standard input has the messages; add --password-file with the password")
    message = message_option if message is None else message
    check_topic(topic, deletes=delete)
    checked_properties = properties.properties()
    target = connection.target()
    payload = (
        b""
        if delete
        else None
        if lines
        else os.fsencode(message)
        if message is not None
        else content_of(file)
    )
    publishing = do_pub(
        target,
        topic,
        payload,
        qos,
        retained=retain or delete,
        properties=checked_properties,
        repetition=Repetition(repeat, repeat_delay),
        client_id=client_id,
    )
    run_async(publishing)


@messages_app.command()
@connects_to_device
def trace(
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Topic, such as home/lamp.")],
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Show which subscribers get a message, and why others do not."""
    from flockmq_agent.cli.commands.messages.pub import check_topic
    from flockmq_agent.cli.commands.messages.trace import trace as do_trace

    check_topic(topic)
    run_async(do_trace(connection.target(), topic, as_json=json))


@messages_app.command()
@connects_to_device
def record(
    file: RecordingFile,
    connection: ConnectionOptions,
    topic_filter: Filters = None,
    count: Count = None,
    seconds: Annotated[
        float | None, number_option(min=0, help="How long to record; by default until Ctrl-C.")
    ] = None,
) -> None:
    """Save messages with their timing, for `flockmq messages replay`."""
    from flockmq_agent.cli.commands.messages.record import record as do_record

    topic_filters = _checked_filters(topic_filter) or ["#"]
    run_async(do_record(connection.target(), file, topic_filters, count, seconds))


@messages_app.command()
@connects_to_device
def replay(
    file: RecordingFile,
    connection: ConnectionOptions,
    speed: Annotated[
        float, number_option(min=0.001, help="Playback speed; 2 is twice as fast as recorded.")
    ] = 1.0,
    prefix: Annotated[
        str | None,
        typer.Option(help="Prefix for all topics: lab turns home/lamp into lab/home/lamp."),
    ] = None,
) -> None:
    """Publish the messages of a recording again, with the same timing.

    Without --prefix, commands, poses and floor reports are skipped, since live robots would act on them.
    The exit status is 1 if the device refused any message, for example on a topic that only devices may write.
    """
    from flockmq_agent.cli.commands.messages.replay import replay as do_replay

    if not run_async(do_replay(connection.target(), file, speed, prefix)):
        raise typer.Exit(1)


@messages_app.command("map", context_settings={"ignore_unknown_options": True})  # such as -500
def map_messages(
    messages: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[TOPIC PAYLOAD]...",
            help="Sample messages; by default, lines of `mosquitto_sub -v` on standard input.",
        ),
    ] = None,
    config: Annotated[Path, path_option(help="Configuration of the device.")] = Path("device.toml"),
) -> None:
    """Show what a sensor's jq makes of sample messages.

    Nothing is published. The exit status is 1 if anything was refused.
    """
    from flockmq_agent.cli.commands.messages.mapping import try_mappings

    if not try_mappings(config, messages or []):
        raise typer.Exit(1)
