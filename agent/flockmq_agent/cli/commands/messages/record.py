"""`flockmq messages record`: saves messages with their timing.

Each message is written as soon as it is read, so a killed program loses only the very last messages. Timestamps follow
the monotonic clock. With a device of release 0.1.0, only values from before the recording have the retain flag.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, BinaryIO

from flockmq_agent.cli.commands.messages.message_line import line_of
from flockmq_agent.cli.commands.messages.recording import HEADER
from flockmq_agent.cli.commands.messages.requested_pictures import RequestedPictures
from flockmq_agent.cli.connection.connect import listen
from flockmq_agent.cli.output.progress import waiting
from flockmq_agent.cli.output.text import count_of, print_line
from flockmq_agent.contract.errors import NotAcceptedError, RecordingError
from flockmq_agent.contract.recording import NEWEST_TOPIC, PICTURE_TOPIC
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_agent.cli.connection.connect import Target
    from flockmq_agent.cli.connection.listening_client import ListeningClient
    from flockmq_agent.contract.recording import PictureRequest


async def record(
    target: Target,
    path: Path,
    topic_filters: list[str],
    messages_max: int | None,
    seconds: float | None,
    request: PictureRequest | None = None,
) -> None:
    """Save messages in a new file until cancelled, or until the message count or the time limit is reached.

    Without filters, all topics are saved, after the messages that the device has heard before. With a `request`, so
    are the pictures of its model.

    Raises:
        NoDevice: No broker answers, or the connection breaks.
        NotAcceptedError: The broker refuses a filter.
        RecordingError: The file exists, or cannot be written. No requested picture has come.
    """
    pictures = None if request is None else RequestedPictures(request)
    filters = [*(topic_filters or ["#"]), *([PICTURE_TOPIC] if pictures else [])]
    async with listen(target) as client:
        refused = await client.subscribe_all(filters, 2, as_published=True)
        if refused:
            raise NotAcceptedError(f"the broker on {target} refuses to subscribe to {refused}")
        if not topic_filters:
            await client.subscribe_all([NEWEST_TOPIC], 0)  # a recording is useful without it, too
        try:
            async with pictures.requested(client) if pictures else nullcontext():
                await _save(client, path, messages_max, seconds, pictures)
        except FileExistsError:
            raise RecordingError(f"{path} exists already; choose another name") from None
        except OSError as error:
            raise RecordingError(f"{path} cannot be written: {error.strerror}") from None


def _created(path: Path) -> BinaryIO:
    """Create a file with the header of a recording. Raises OSError, and then leaves no new file behind."""
    file = path.open("xb")
    try:
        file.write(HEADER + b"\n")
        file.flush()
    except OSError:
        path.unlink()
        with suppress(OSError):
            file.close()  # tries again to flush the header
        raise
    return file


async def _save(
    client: ListeningClient,
    path: Path,
    messages_max: int | None,
    seconds: float | None,
    pictures: RequestedPictures | None,
) -> None:
    start_ns = time.time_ns() - time.monotonic_ns()
    saved = 0
    with _created(path) as file:
        try:
            with waiting(lambda: f"saved {count_of(saved, 'message')}"):
                async with time_limit(seconds):
                    async for message in client.received():
                        if pictures and not pictures.note(message):
                            continue
                        at_ms = (start_ns + time.monotonic_ns()) // 1_000_000
                        file.write(line_of(message, at_ms) + b"\n")
                        file.flush()
                        saved += 1
                        if saved == messages_max:
                            return
        except (TimeoutError, asyncio.CancelledError):
            pass  # the time is over, or Ctrl-C was pressed
        finally:
            print_line(f"saved {count_of(saved, 'message')} in {path}")
