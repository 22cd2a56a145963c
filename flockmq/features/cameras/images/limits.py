"""Limits on camera images, with the reason for each number."""

from typing import Final

SIDE_MAX: Final = 1_280
"""Maximum pixels on an image's longer side: enough to recognise who is at a door."""
WHOLE_SIDE_MAX: Final = 1_920
"""Maximum pixels on the longer side of the frames from which images are made. About three wait in memory, at 6 MB."""
BYTES_MAX: Final = 200_000
"""Maximum size of a stored or displayed image: 1,000 of them fit the default of `pictures_mb`."""
SENT_SIDE_MAX: Final = 640
SENT_BYTES_MAX: Final = 32 * 1024
"""Maximum size of a published image, which also crosses weak radio links: 3 KB a second for each camera."""
SEND_S: Final = 10.0
"""Interval between a camera's published images; also chosen for weak radio links."""
HOLD_S: Final = 10.0
"""How long an improved image waits for an even better one before it is written. A killed device loses such images."""
PENDING_IMAGES_MAX: Final = 64
"""Maximum pending images, at up to 200 KB each. More objects are seldom in sight; the oldest image is then written."""
AGED_MAX: Final = 10
"""Maximum images deleted at once because of their age, so that a brief clock jump deletes few."""
LISTED_MAX: Final = 60
"""Maximum stored images that the page lists."""
LIVE_GAP_S: Final = 0.1
"""Minimum interval between the frames of a live view, however many people watch it."""
LIVE_FRACTION_MAX: Final = 1 / 3
"""The fraction of the time that a live view may spend on making or fetching frames, so that a slow CPU or link gets
fewer."""
LIVE_SENT_SIDE_MAX: Final = 960
LIVE_SENT_BYTES_MAX: Final = 48 * 1024
"""Maximum size of a live frame for another device: 2 Mbit/s at five frames a second."""
LIVE_ANSWER_BYTES_MAX: Final = 2 * LIVE_SENT_BYTES_MAX + 64 * 1024
"""Maximum size of such a frame with its objects and its geometry, which has up to 3,000 points of 19 bytes."""
LIVE_CALL_S: Final = 3.0
"""Time-out for a live frame of another device; a frame takes a second at 400 kbit/s."""
CACHED_IMAGES_MAX: Final = 64
"""Maximum cameras of other devices whose newest image is cached for the page: 2 MB."""
