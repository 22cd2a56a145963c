"""What a device publishes only for `flockmq messages record`: its model's pictures, and the messages from before."""

from typing import Annotated, Any, Final, TypeAlias

import msgspec

from flockmq_broker.api.mqtt import KIB, MESSAGE_BYTES_MAX

RECORD_TOPIC: Final = "local/flockmq/record"
"""Request topic: a `PictureRequest` makes the device publish its model's pictures, until no client
subscribes to them. So a request outlasts a stall of the link."""
PICTURE_TOPIC: Final = "local/flockmq/picture"
"""Each picture that the model gets from a camera of this device, cropped and resized, as PNG. Only on request,
and only for a client that subscribes to exactly this topic."""
JPEG_TOPIC: Final = "local/flockmq/jpeg"
"""The same pictures as JPEG. They have their own topic, since another recorder may want PNG at the same time."""
CAMERA_TOPIC: Final = "local/flockmq/camera"
"""A `CameraState` after each request, and when it changes. It goes to the same clients as pictures."""
NEWEST_TOPIC: Final = "local/flockmq/newest"
"""A list of `EarlierMessage`. Built only for a client that subscribes to exactly this topic."""
PAYLOAD_BYTES_MAX: Final = MESSAGE_BYTES_MAX - 16 * KIB
"""Maximum size of a picture's pixels, and of the list. The rest of a message is for PNG's structure and the topic."""
PIXELS_MAX: Final = PAYLOAD_BYTES_MAX // 3
SIDE_MAX: Final = 4096
"""Maximum side of a requested picture, as for a camera's `size`."""

_Side: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=SIDE_MAX)]
_Duration: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=2**53)]


class PictureRequest(msgspec.Struct, frozen=True):
    """A request for the pictures of a device's model."""

    size: tuple[_Side, _Side] | None = None
    """Width and height of the pictures while no version takes any. A version that does gets its own size."""
    jpeg: bool = False
    """Whether to publish on JPEG_TOPIC instead of PICTURE_TOPIC."""


class CameraState(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a recorder can expect of a device's camera."""

    problem: str = ""
    """Why there are no usable frames; empty if there are."""
    unnoticed_ms: _Duration = 0
    """How long the problem had lasted when the device noticed it."""
    version_size: tuple[int, int] | None = None
    """The width and the height that the running version takes; None if no version runs."""
    interval_ms: _Duration = 0
    """The shortest time between two frames."""
    is_regular: bool = True
    """False if the frames show detected objects, and so come only while there are any."""
    keys: dict[str, Any] = {}
    """The camera's keys that change what a frame shows, or its time. Releases up to 0.15.0 send none."""
    shared_size: tuple[int, int] | None = None
    """While several recorders get frames: the width and the height that the first has asked for."""
    jpeg_problem: str = ""
    """A problem that concerns only the recorders of JPEG."""


class EarlierMessage(msgspec.Struct, frozen=True):
    """The newest message on a topic that is not retained, such as a reading, a scan or a heartbeat."""

    topic: str
    payload: str
    age_ms: _Duration
