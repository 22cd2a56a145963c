"""The options of `flockmq pub` for the MQTT 5 properties of a message, named as in the standard."""
# ruff: noqa: PLC0415 - `--help` does not need what checks the values

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from flockmq.cli.output.message_line import MessageProperties


class PropertyOptions(NamedTuple):
    """The property options as given on the command line, not yet validated."""

    content_type: str | None
    response_topic: str | None
    correlation_data: str | None
    user_property: list[str]
    expiry_s: int | None
    payload_format: int | None

    def properties(self) -> MessageProperties | None:
        """Return the message's properties; None if it has none.

        Raises:
            ConfigError: A property is invalid, or the properties are too long in total.
        """
        from flockmq.cli.output.message_line import MessageProperties

        if not any(value is not None and value != [] for value in self):
            return None
        self._check()
        return MessageProperties(
            payload_format=self.payload_format,
            expiry_s=self.expiry_s,
            content_type=self.content_type,
            response_topic=self.response_topic,
            correlation_data=None
            if self.correlation_data is None
            else os.fsencode(self.correlation_data),
            user=[_name_and_value(pair) for pair in self.user_property],
        )

    def _check(self) -> None:
        from flockmq_broker.api.mqtt import PROPERTIES_BYTES_MAX
        from flockmq_broker.api.topics import (
            TopicError,
            check_topic_name,
            forbidden_character,
        )

        if self.response_topic is not None:
            try:
                check_topic_name(self.response_topic)
            except TopicError as error:
                raise ConfigError(f"--response-topic: {error}") from None
        texts = [self.content_type or "", *self.user_property]
        for text in texts:
            if invalid := forbidden_character(text):
                raise ConfigError(
                    f"{text[:80]!r} has the character {invalid}, for which clients disconnect; remove that character"
                )
        texts += [self.response_topic or "", self.correlation_data or ""]
        if sum(len(os.fsencode(text)) for text in texts) > PROPERTIES_BYTES_MAX:
            raise ConfigError(
                f"the properties are too long; devices accept {PROPERTIES_BYTES_MAX:,} bytes"
            )


def _name_and_value(text: str) -> tuple[str, str]:
    name, separator, value = text.partition("=")
    if not separator:
        raise ConfigError(f"--user-property {text[:80]!r} has no value; write NAME=VALUE")
    return name, value


def property_options(
    content_type: Annotated[
        str | None, typer.Option(help="Content type, such as text/plain.")
    ] = None,
    response_topic: Annotated[
        str | None, typer.Option(metavar="TOPIC", help="Topic on which an answer is expected.")
    ] = None,
    correlation_data: Annotated[
        str | None, typer.Option(help="Value that matches an answer to this request.")
    ] = None,
    user_property: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=VALUE", help="A user property; may be repeated."),
    ] = None,
    message_expiry_interval: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=2**32 - 1,
            metavar="SECONDS",
            help="TTL of the message. Subscribers that cannot receive it within this time do not get it.",
        ),
    ] = None,
    payload_format_indicator: Annotated[
        int | None, typer.Option(min=0, max=1, help="1: the message is UTF-8 text.")
    ] = None,
) -> PropertyOptions:
    """Collect the options."""
    return PropertyOptions(
        content_type,
        response_topic,
        correlation_data,
        user_property or [],
        message_expiry_interval,
        payload_format_indicator,
    )
