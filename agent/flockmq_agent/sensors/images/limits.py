"""Limits of pictures, with the reason for each number."""

from typing import Final

SIDE_MAX: Final = 1_280
"""Pixels of the longer side: enough to recognise who is at a door."""
BYTES_MAX: Final = 200_000
"""Of a picture that is kept or shown: 1,000 of them fit the default of `pictures_mb`."""
SENT_SIDE_MAX: Final = 640
SENT_BYTES_MAX: Final = 32 * 1024
"""Of a picture on the mesh, which also crosses weak radio links: 3 KB a second for each camera."""
SEND_S: Final = 10.0
"""Between two pictures of a camera on the mesh, for the same reason."""
HOLD_S: Final = 10.0
"""How long a better picture waits for an even better one before it is written. A killed device loses these."""
HELD_MAX: Final = 64
"""Pictures that wait, at up to 200 KB each. More objects are seldom in sight; the longest waiting is written then."""
AGED_MAX: Final = 10
"""Pictures that are deleted at once because of their age. So a clock that jumps for a moment deletes few."""
LISTED_MAX: Final = 60
"""Kept pictures that the page shows."""
HEARD_MAX: Final = 64
"""Cameras of other devices whose newest picture is held for the page: 2 MB."""
