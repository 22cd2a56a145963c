"""The caption above the map: a demo publishes it to say what is happening, and which command shows it."""

from __future__ import annotations

from typing import Final

import msgspec

from flockmq.features.http.page.limits import CAPTION_BYTES_MAX

CAPTION_TOPIC: Final = "demo/caption"


class Caption(msgspec.Struct, frozen=True):
    """The retained JSON payload of `CAPTION_TOPIC`."""

    text: str
    command: str | None = None


def read_caption(payload: bytes) -> Caption:
    """Return the caption in a payload, or one that says why the payload is none."""
    if len(payload) > CAPTION_BYTES_MAX:
        return Caption(
            f"{CAPTION_TOPIC} is not a valid caption: it has over {CAPTION_BYTES_MAX} bytes"
        )
    try:
        return msgspec.json.decode(payload, type=Caption)
    except (ValueError, RecursionError) as error:
        return Caption(f"{CAPTION_TOPIC} is not a valid caption: {error}")
