"""The options of `flockmq pub`."""

import os
from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import number_option, path_option
from flockmq.cli.commands.pub.property_options import PropertyOptions, property_options
from flockmq.cli.connection.message_options import Qos
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_device,
    run_async,
    with_options,
)
from flockmq.cli.connection.session import ClientId
from flockmq_agent.contract.errors import ConfigError

app = typer.Typer(rich_markup_mode=None)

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
    typer.Argument(metavar="MESSAGE", help="The message. If it begins with -, write -- before it."),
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


@app.command()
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
        typer.Option(
            "--delete", help="Delete the topic's retained value by publishing an empty message."
        ),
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

    QoS 0 has no acknowledgement, so the default is QoS 1. With --lines, each line then waits until the previous one is
    stored, and the first refused line ends the command. For thousands of lines, --qos 0 is much faster.
    """
    from flockmq.cli.commands.pub.pub import Repetition, check_topic, content_of
    from flockmq.cli.commands.pub.pub import pub as do_pub

    if topic is not None and topic_option is not None:
        raise ConfigError("TOPIC and --topic contradict each other; leave one of them out")
    topic = topic_option if topic is None else topic
    if topic is None:
        raise ConfigError("specify a TOPIC, such as home/lamp")
    sources = [value is not None for value in (message, message_option, file)]
    if [*sources, stdin, lines, delete].count(True) != 1:
        raise ConfigError("specify one of MESSAGE, --file, --stdin, --lines and --delete")
    if lines and repeat > 1:
        raise ConfigError("--lines and --repeat contradict each other; leave one of them out")
    asks_password = connection.user is not None and connection.password_file is None
    if (stdin or lines) and asks_password:
        raise ConfigError(
            "standard input is used for the messages; add --password-file with the password"
        )
    message = message_option if message is None else message
    check_topic(topic, deletes=delete)
    if delete and topic.startswith("local/flockmq/table/") and topic.endswith("/put"):
        raise ConfigError(
            f"--delete would write an empty record here; use it on {topic.removesuffix('put')}remove"
        )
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
