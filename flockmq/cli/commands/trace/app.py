"""The options of `flockmq trace`."""

from typing import Annotated

import typer

from flockmq.cli.arguments import Json
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_device,
    run_async,
)

app = typer.Typer(rich_markup_mode=None)


@app.command()
@connects_to_device
def trace(
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="Topic, such as home/lamp.")],
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Show which subscribers get a message, and why others do not."""
    from flockmq.cli.commands.pub.pub import check_topic
    from flockmq.cli.commands.trace.trace import trace as do_trace

    check_topic(topic)
    run_async(do_trace(connection.target(), topic, as_json=json))
