"""The tables that `inputs` in `[model]` may have.

`inference/local/` accepts the keys of these classes. It checks the values itself, so that its errors can show examples.
"""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from flockmq_agent.contract.payloads.floor import UNSEARCHED_S_MAX, UNSEARCHED_S_MIN
from flockmq_agent.core.config.tables.camera_keys import CameraKeys, FramesPerS
from flockmq_agent.core.config.tables.types import ConfigTable

NEAREST_MAX: Final = 256
"""Maximum rows of `nearest`, which is the number of tracks that one observer may have."""
DEFAULT_COLUMNS: Final = ("x", "y", "vx", "vy", "present")

Crop: TypeAlias = float | tuple[float, float, float, float]
RestMs: TypeAlias = Annotated[int, Meta(ge=0, le=3_600_000)]
FrozenMs: TypeAlias = Annotated[int, Meta(ge=100, le=3_600_000)]


class ConstantInput(ConfigTable, frozen=True):
    """A constant, as in `inputs.room = { value = "hall" }`."""

    value: float | str
    """The constant. `{device}` in a text stands for the device's id."""


class NamedInput(ConfigTable, frozen=True):
    """A boolean for a model that expects text."""

    of: str
    """The path of the value."""
    on: str
    """The text for true."""
    off: str
    """The text for false."""


class WindowInput(ConfigTable, frozen=True):
    """A sliding window, as in `inputs.X = { last = 64, of = ["sensor/pump/motor/x", "sensor/pump/motor/y"] }`.

    This one fits the shapes (1, 64, 2), (1, 2, 64), (1, 128) and (any, 2). The model first runs when the window is
    full. Run it on the device that has the sensor, since others may miss readings.

    An outage empties the window. An outage is a pause of more than `state_age_max_ms`, and of more than three of the
    sensor's usual intervals.
    """

    last: Annotated[int, Meta(ge=1)]
    """The number of rows. A reading is skipped if one of the values is missing."""
    of: str | tuple[str, ...]
    """The path of each column."""
    step: Annotated[int, Meta(ge=1)] | None = None
    """Runs the model once for this many new rows, and for no other value. It turns `queue` in `[model]` on."""
    every_s: float | None = None
    """Samples the newest values at this interval, which combines sensors with different rates. By default each reading
    is a row."""
    on: str | None = None
    """The text for true, in place of 1."""
    off: str | None = None
    """The text for false, in place of 0."""


class SamplesInput(ConfigTable, frozen=True):
    """A window over a signal that comes in arrays, as in `inputs.wave = { samples = 512, of = "local/mic/pcm" }`.

    The arrays may have any length. The model runs once for each window, in order, and for no other value. An outage or
    a lost or unusable reading empties the window.
    """

    samples: Annotated[int, Meta(ge=1)]
    """The number of samples in a window."""
    of: str
    """The path of the arrays. `local/mic/pcm` is the field `pcm` on the topic `local/mic`, whose messages stay on this
    device. Readings below `sensor/` are sent to all devices."""
    step: Annotated[int, Meta(ge=1)] | None = None
    """The number of samples from one window to the next; by default `samples`, so that windows do not overlap."""


class PictureInput(ConfigTable, frozen=True, kw_only=True):
    """The keys that `pictures` and `objects` share."""

    crop: Crop | None = None
    """The part of the image that the model gets: `[left, top, right, bottom]`, as fractions of its size from its top
    left corner. One number cuts a square from the centre, whose side is that fraction of the shorter side. Most
    classifiers of photos were trained with 0.875. Default: the whole image."""


class CameraInput(CameraKeys, frozen=True):
    """The frames of a camera, as in `inputs.image = { camera = 0 }`, or `{ camera = "picamera", rotate = 180 }`.

    A frame is rotated, cropped and masked. It is then stretched to the model's size, and scaled as
    specified with `flockmq model pack --mean`. Its `delay_ms` counts towards `deadline_ms` in `[model]`.

    A Pi's camera module delivers its whole field of view. Other programs often get a cropped mode of the sensor, so a
    model that was trained with them sees a wider view here. DonkeyCar uses the 640 x 480 mode of a Camera Module 2,
    which `crop = [0.305, 0.305, 0.695, 0.695]` should match. That is computed from the sensor's modes, and untested.
    """

    camera: Annotated[int, Meta(ge=0, le=255)] | Annotated[str, Meta(min_length=1)]
    """A `source` as in `[sensor]`: a USB camera's number, `picamera` for a Pi's ribbon camera, an address or a file. A
    camera of this machine cannot also be used there."""
    frames_per_s: FramesPerS = 5.0
    """Maximum frames per second that the model gets, as in `[sensor]`."""
    film: str = ""
    """A video or photo that replaces the camera while the hardware is simulated, as in `[sensor]`."""
    crop: Crop | None = None
    """The part of the rotated image that the model gets, as for [`pictures`](#inputs-pictures)."""
    rest_ms: RestMs = 0
    """Maximum time for which inference is skipped while the image does not change, as for `pictures`."""
    frozen_ms: FrozenMs | None = None
    """How long a frame may be repeated, as for `pictures`; default: 1,400, or 20,000 for a video stream whose model
    moves no robot."""


class PicturesInput(PictureInput, frozen=True):
    """JPEG or PNG files on a topic, as in `inputs.image = { pictures = "local/door/snapshot" }`, used as frames."""

    pictures: Annotated[str, Meta(min_length=1)]
    """The topic filter. A topic below `local/` keeps the images on this device."""
    rest_ms: RestMs = 0
    """Maximum time for which inference is skipped while the image does not change; the last result is then repeated. A
    change is measured against the last image that the model got, so slow changes add up. With 0, or if another device
    decides (`decide_at`), the model gets every image."""
    frozen_ms: FrozenMs | None = None
    """How long an image may be repeated before it counts as frozen; default: 1,400. Raise it for a simulator, whose
    images have no noise. A higher value also lets the source slow down, until its timeout is that long."""


class ObjectsInput(PictureInput, frozen=True):
    """The objects that a camera of this device detects, as in `inputs.image = { objects = "door", kinds = ["bird"] }`.

    The model gets an image of each new object, again whenever there is a better one, and a new one at least every
    10 s. The image is the object's box with a margin, cropped from the whole frame. No other value triggers the model,
    and the model has a queue. Each result identifies its object, and lists up to 16 others that are in sight. A rule's
    condition is true if it is true for any of them. While none is in sight, results have no object, and the score 0 for
    all classes. There is a result at least every 10 s.
    """

    objects: Annotated[str, Meta(min_length=1)]
    """The `name` of the camera in `[sensor]`; `sensor` if it has none. It needs no `pictures`."""
    kinds: tuple[str, ...] = ()
    """The detector's classes that count, in upper or lower case; default: all."""


class NearestInput(ConfigTable, frozen=True):
    """The objects around the device's pose, as in `inputs.near = { nearest = 4, kinds = ["person"] }`.

    This one fits the shapes (1, 4, 5), (4, 5), (1, 20), (20), (1, 4, 5, 1) and (1, 1, 4, 5). In a list with paths, it
    gives 20 values, row by row.
    """

    nearest: Annotated[int, Meta(ge=1, le=NEAREST_MAX)]
    """The number of rows: one for each object, the nearest first, and then rows of zeros."""
    of: tuple[str, ...] = DEFAULT_COLUMNS
    """The columns. `x`, `y`: metres ahead and to the left. `vx`, `vy`: the velocity over the ground along these axes,
    in m/s; 0 for an obstacle that an agent reports. `distance`: metres, to the edge of another device's `body`, or else
    to the object's position. `bearing`: radians to the left. `error`: the position's standard deviation. `age`: seconds
    since the newest scan. `present`: 1, which distinguishes an object from a row of zeros. `mine`, `taken`: 1 if this
    robot, or another one, holds the claim of the object. `heading`: where a robot with a `body` points, in radians to
    the left of this one's heading; 0 for other objects. `fields.radius_m`: an additional field of an agent's report or
    of a robot's pose, or 0 for an object without it."""
    kinds: tuple[str, ...] = ()
    """The classes that count; default: all, including the robot itself unless it has a `body`. `wall` and `solid`
    add the nearest point of each wall and solid of the floor plan."""
    range_m: Annotated[float, Meta(ge=0.5, le=100)] | None = None
    """Objects that are farther away are left out."""
    view_deg: Annotated[float, Meta(ge=10, le=360)] | None = None
    """Limits the objects to this angle around the heading. Allow for turns and reversing. A model that gives a moving
    robot its `[[command]]` must have this key, since people behind the robot could otherwise fill the rows."""
    skip_taken: bool = False
    """Whether to leave out the objects that another robot holds, so that all rows are free or this robot's own. A
    target right beside a lost robot also counts as taken."""
    unsearched_s: Annotated[float, Meta(ge=UNSEARCHED_S_MIN, le=UNSEARCHED_S_MAX)] | None = None
    """Fills the rows with places instead of objects: those within the floor plan's walls that no scan has covered for
    this long. A scan counts only if its observer detects all of `kinds`, whose default is then `remember` of `[floor]`.
    It does not work with `view_deg`."""


class GridInput(ConfigTable, frozen=True):
    """An occupancy grid around the device, as in `inputs.around = { grid = [32, 32], cell_m = 0.25 }`.

    A cell is 1 if an object's centre is in it, 0 if it is watched and empty, and -1 if it is not watched. This grid
    fits the shapes (1, 32, 32), (32, 32), (1, 1024), (1024), (1, 32, 32, 1) and (1, 1, 32, 32).
    """

    grid: tuple[int, int]
    """Rows and columns, up to 128 each. Row 0 is farthest ahead, and column 0 farthest to the left."""
    cell_m: Annotated[float, Meta(ge=0.01, le=100)]
    """The side of a cell."""
    kinds: tuple[str, ...] = ()
    """The classes that count; default: all."""


PICTURE_TABLES: Final = {"camera": CameraInput, "pictures": PicturesInput, "objects": ObjectsInput}
"""The inputs with pictures, by the key that identifies each."""


def is_picture_table(table: object) -> bool:
    """Return whether a value of `inputs` is one of `PICTURE_TABLES`."""
    return isinstance(table, dict) and not table.keys().isdisjoint(PICTURE_TABLES)


def lacks_picture_source(table: dict[str, object]) -> bool:
    """Return whether a table that is none of `PICTURE_TABLES` has a key that suggests it was meant as one."""
    keys = {"source", "pictures", "objects", *CameraInput.__struct_fields__}
    return any(key.lower() in keys for key in table)
