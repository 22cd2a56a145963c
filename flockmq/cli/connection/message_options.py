"""The options that `flockmq sub`, `pub` and `messages record` share."""

from typing import Annotated

import typer

Filters = Annotated[
    list[str] | None,
    typer.Argument(metavar="FILTER", help="Topic filters, such as home/#; by default all topics."),
]
Count = Annotated[
    int | None, typer.Option("--count", "-C", min=1, help="Exit after this many messages.")
]
Qos = Annotated[int, typer.Option("--qos", "-q", min=0, max=2, help="Quality of service.")]


def checked_filters(topic_filters: list[str] | None) -> list[str]:
    """Return the topic filters, or raise `ConfigError` if one is invalid."""
    from flockmq_broker.api.topics import TopicError, check_topic_filter  # noqa: PLC0415 - `--help` does not need it

    try:
        for topic_filter in topic_filters or []:
            check_topic_filter(topic_filter)
    except TopicError as error:
        raise typer.BadParameter(str(error)) from None
    return topic_filters or []
