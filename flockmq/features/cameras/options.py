"""The options of a camera in device.toml."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from flockmq.features.cameras.geometry.point_checks import calibration_flaw, fatal_flaw
from flockmq.features.cameras.geometry.polygons import image_flaw_of
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.limits import FROZEN_MS, FROZEN_MS_MAX
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.config.tables.camera_keys import CameraKeys, FramesPerS, Points, Side
from flockmq_agent.core.config.tables.types import ID_PATTERN, ID_WORDS
from flockmq_agent.core.interfaces.images import Intrinsics  # noqa: TC001 - msgspec reads the annotations
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Mapping

Fraction = Annotated[float, Meta(ge=0, le=1)]

OBSTACLES: Final = "obstacles"
"""The name of a counter that every device has, so no line may use it."""
REGIONS_MAX: Final = 32
"""Maximum zones, lines or masks of a camera. Each costs some microseconds per object and frame. An estimate."""


class Options(CameraKeys, frozen=True):
    """The keys in `[sensor]` of a camera.

    A camera with `floor` or `height_m` watches only the ground that it can actually see. Its checks have limits:

    - An obstruction goes unnoticed if it fills less than a fourteenth of the image, or looks like the bare ground.
    - Sudden sunlight counts as an obstruction until it goes away, or until you confirm the view.
    - The top and bottom tenths may show a clock, so a view without detail in between counts as covered.
    - A camera on a robot does not notice that it is turned or partly covered.
    """

    source: Annotated[int, Meta(ge=0, le=255)] | Annotated[str, Meta(min_length=1)]
    """Where the frames come from: a USB camera, as `/dev/v4l/by-id/...` or its number; a Pi camera module, as
    `picamera` or `picamera:1`; an `rtsp`, `rtsps`, `http` or `https` stream; a snapshot URL, which is fetched twice a
    second; or a video file, which plays in a loop. Prefer RTSP to MJPEG over HTTP, whose lag is unknown. H.264 arrives
    one frame late. In a password, write `#`, `/` and `?` as `%23`, `%2F` and `%3F`. FFmpeg decodes inside the device's
    process, so use only cameras that you trust. `{device}` in a path stands for the device's id, unless a file has
    exactly that name."""
    film: str = ""
    """A video or photo that loops in place of the camera while the hardware is simulated (`FLOCKMQ_PRETEND=1`): in
    `swarm run`, `LocalSwarm` and the swarm's Compose file. `{device}` stands for the device's id. `rotate` applies to
    it too. A board never reads it. A phone's JPEG or video plays upright, as in a viewer. An HDR video takes a few
    seconds to start, and looks pale with OpenCV 4.11."""
    frames_per_s: FramesPerS = 5.0
    """Maximum frames per second that the model processes. A camera that slows down to this rate does not count as too
    slow."""
    model: str = ""
    """Path of a detection model. Leave it empty to use only `detector`."""
    format: Literal[
        "ssd",
        "yolo",
        "yolo5",
        "yolo-end2end",
        "yolox",
        "detr",
        "rfdetr",
        "rtdetr",
        "rtdetr-yolo",
        "dfine",
    ] = "ssd"
    """The layout of `model`. `ssd`: TFLite files that end in TFLite_Detection_PostProcess, such as MobileNet-SSD and
    EfficientDet-Lite. `yolo`: YOLOv5u, v8, v9, 11 and 12, and newer exports of v10 and 26. `yolo5`: YOLOv5.
    `yolo-end2end`: v10 and 26 that suppress overlaps themselves. `yolox`: exported without `--decode_in_inference`.
    `rtdetr`: RT-DETR, and Hugging Face's D-FINE. `rtdetr-yolo`: Ultralytics' RT-DETR. `dfine`: D-FINE's own export.
    YOLOs are TFLite or ONNX, and DETRs are ONNX."""
    size: tuple[Side, Side] | None = None
    """Width and height of the model's input images, if the model file does not specify them. A YOLO with a 16:9 camera
    is faster with `[640, 360]`. DETR needs `[1066, 800]`, or `[1333, 750]` for 16:9. RT-DETR and D-FINE use `[640,
    640]`."""
    detector: Annotated[str, Meta(pattern=ID_PATTERN)] | None = None
    """Name of a published detection model, in place of `model`. This device runs the current version, whose package
    overrides `format`, `labels` and `size`. With `[ask]` or `[share]`, the devices that share the model run it instead,
    so frames leave this device. If none of them answers within half of `deadline_ms`, `model` runs as a fallback, and
    must have the same classes, format and size. Without `model`, the frame counts as failed."""
    unsigned: bool = False
    """Like `unsigned` in `[model]`, for the `detector` of a device without that table."""
    edge_tpu_model: str = ""
    """The same model as `model`, compiled for an Edge TPU. Without it, no Edge TPU is used. The device compares the
    results of both files, and does not use this one if they differ by more than rounding explains."""
    labels: str = ""
    """A file with the class names: one on each line, lines such as `0 person`, CSV with a `name` column, JSON such as
    Hugging Face's config.json, YAML with `names`, or a TensorFlow label map. If there is one name too many, a first
    name such as `background` is dropped. For a model trained with rfdetr up to 1.4.3, number the names from 1. The
    status reports names that [contradict the model file](../guide/published-models.md#a-detectors-labels). Default: the
    names in `model`, or else `class-0` and so on."""
    kinds: tuple[str, ...] = ()
    """The classes to report, in upper or lower case; default: all."""
    score_min: Fraction = 0.5
    """Minimum score for a detection to count. Slightly lower scores only help a tracked object to keep its id."""
    pixels_min: Annotated[int, Meta(ge=1, le=4096)] = 25
    """Minimum height, in pixels of the model's input, at which the model reliably finds an object. The camera's
    coverage ends where objects are smaller. On PETS 2009, YOLOX-Nano finds 96 % of the people above 30 pixels, and 64 %
    of those at 15 to 20."""
    overlap_min: Annotated[float, Meta(gt=0, le=1)] = 0.3
    """Minimum overlap (IoU) of an object with its next detection, as in SORT."""
    frames_min: Annotated[int, Meta(ge=1, le=100)] = 3
    """Consecutive frames with a detection before an object is reported, as in SORT."""
    gone_ms: Annotated[int, Meta(ge=0, le=600_000)] = 2_000
    """Time without a detection after which an object counts as gone."""
    lost_ms: Annotated[int, Meta(ge=0, le=600_000)] = 300
    """Time without a detection after which an object no longer counts in readings. The default allows one missed frame
    at five frames a second. Raise it where stationary objects are often hidden."""
    rest_ms: Annotated[int, Meta(ge=0, le=20_000)] | None = None
    """Maximum time for which the model is skipped while nothing moves; default: 5000. For a calibrated camera the
    default is 0, so every frame is examined. A person who hardly differs from the background can be missed for this
    long. Mask anything that keeps changing, such as a clock."""
    deadline_ms: Annotated[int, Meta(ge=1, le=60_000)] = 1_000
    """Maximum age of a frame when the model becomes free; older frames are skipped."""
    frozen_ms: Annotated[int, Meta(ge=100, le=FROZEN_MS_MAX)] | None = None
    """How long a camera may repeat the same frame before it counts as frozen; default: 1,400. An encoder may repeat
    a still scene until its next key frame, so a video with timestamps gets 20,000, unless the camera is calibrated or
    on a robot. Set such a camera to send a key frame every second. A higher value also lets the camera send nothing for
    that long. A clock in the image hides a frozen scene unless you mask it."""
    view_checked: Annotated[str, Meta(max_length=64)] = ""
    """Any text, such as a date. Change it to confirm that the calibration still fits the camera's current view."""
    approaches: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=8)], ...],
        Meta(min_length=1, max_length=8),
    ] = ("left", "ahead", "right")
    """Names of the image's vertical strips, from left to right. A camera with four, or without a name, also publishes
    the reading of a road junction."""
    zones: dict[str, Points] = msgspec.field(default_factory=dict)
    """Polygons by name, as fractions of the image: x and y from the top left. Readings count the objects in each."""
    lines: dict[str, Points] = msgspec.field(default_factory=dict)
    """Polylines by name. Looking along a line, an object that crosses it from left to right counts as coming in."""
    floor: tuple[tuple[float, float, float, float], ...] = ()
    """The floor points: four or more points on the ground, which determine the camera's position. Each has x and y as
    fractions of the image, from the top left, and then x and y in metres. For a fixed camera, the metres are map
    coordinates. On a device that moves, they are relative to the device, with x ahead and y to the left. With six or
    more points, flockmq can also detect a typo, and the distortion of a wide lens."""
    height_m: Annotated[float, Meta(ge=0.02, le=5)] | None = None
    """The height of the lens above the ground, on a device that moves. Together with `tilt_deg` and either `view_deg`
    or `lens`, it determines the position of a camera that has no `floor`. The camera looks ahead from the device's
    position, unless it has a `mount` in `[floor.observers.NAME]`. It covers the ground up to a distance of 20 times
    this height."""
    tilt_deg: Annotated[float, Meta(ge=-60, le=90)] | None = None
    """The angle by which a camera with `height_m` points down: 0 is level, and a negative angle points up."""
    lens: Intrinsics | None = None
    """The lens parameters; default: fitted to `floor`. In device.toml, you can instead specify a calibration file from
    OpenCV or ROS. That file is YAML, JSON or XML with `image_width`, `image_height`, `camera_matrix` and
    `distortion_coefficients`. A fisheye lens also needs `distortion_model: equidistant`. With such a file, four floor
    points are enough. The stream may be scaled, but not cropped."""
    pictures: Literal["off", "device", "fleet"] = "off"
    """Who can see the live view and the best image of each object. `device`: programs and browsers on this machine, but
    not through a reverse proxy. `fleet`: everyone who can open the dashboard of any device."""
    view_deg: Annotated[float, Meta(gt=0, lt=180)] = 40.0
    """The vertical field of view. The camera uses it to estimate an obstacle's distance from the height of its box,
    which needs a level camera and an object in full view. Positions on the map follow from `floor` or `height_m`."""
    heights_m: dict[str, Annotated[float, Meta(gt=0, le=100)]] = msgspec.field(default_factory=dict)
    """The real height of each class, as in `{ forklift = 2.2 }`. It is used to estimate the distance of an obstacle,
    and the map position of an object whose base is hidden. Default: 1.5 for distances; on the map, 1.7 for a person.
    On a robot, a class in `remember` without a height is searched for as if it were 0.1 m tall."""
    mean: Annotated[float, Meta(ge=-1_000, le=1_000)] = 127.5
    """The input of an `ssd` is (pixel - `mean`) / `deviation`, where pixel values range from 0 to 255."""
    deviation: Annotated[float, Meta(ge=0.001, le=1_000)] = 127.5
    """The standard deviation by which the input of an `ssd` is divided; see `mean`."""
    threads: Annotated[int, Meta(ge=1, le=8)] = 1
    """The number of CPU threads that run the detection model."""
    ttl_ms: Annotated[int, Meta(ge=1_000, le=3_600_000)] = 10_000
    """How long other devices keep an obstacle that is not reported again."""

    @property
    def is_placed(self) -> bool:
        """Whether the camera can put its objects on the map."""
        return bool(self.floor or self.height_m)

    @property
    def repeat_max_ms(self) -> int | None:
        """How long a frame may repeat; None for the stream's default. Robots rely on a calibrated camera."""
        return self.frozen_ms or (FROZEN_MS if self.is_placed else None)

    @property
    def rest_ns(self) -> int:
        """How long the model may rest. By default it does not on a floor, where robots rely on what it sees."""
        default_ms = 0 if self.is_placed else 5_000
        return (default_ms if self.rest_ms is None else self.rest_ms) * 1_000_000


def read_camera_options(options: Mapping[str, Any]) -> Options:
    """Parse and validate the options of a camera.

    Raises:
        SensorError: An option is invalid.
    """
    chosen = read_with_lens(options, "docs/reference/keys.md#camera")
    if not chosen.model and chosen.detector is None:
        raise SensorError(
            "[sensor]: set model to a file, or detector to the name of a published model; "
            "see docs/reference/keys.md#camera"
        )
    _check_measures(options)
    check_geometry(chosen, is_floor_new=False)
    return chosen


def read_with_lens(options: Mapping[str, Any], page: str) -> Options:
    """Parse options from device.toml, and the file that `lens` may name. Raises SensorError, which refers to `page`."""
    if not isinstance(path := options.get("lens"), str):
        return read_options(options, Options, page)
    from flockmq.features.cameras.geometry.lens_file import read_lens  # noqa: PLC0415 - few cameras need YAML

    chosen = read_options({**options, "lens": None}, Options, page)
    return msgspec.structs.replace(chosen, lens=read_lens(path, chosen.rotate))


def check_geometry(options: Options, *, is_floor_new: bool = True) -> None:
    """Raise SensorError if the zones, lines, masks or floor points of a camera cannot be used.

    Lesser flaws of the floor points in device.toml are problems in the status instead.
    """
    _check_regions("zones", options.zones)
    _check_regions("lines", options.lines)
    check_masks(options)
    flaw_of = calibration_flaw if is_floor_new else fatal_flaw
    if options.floor and (flaw := flaw_of(options.floor, options.lens)):
        raise SensorError(f"floor in [sensor] {flaw}; see docs/guide/commission.md")


def check_masks(keys: CameraKeys) -> None:
    """Raise SensorError if a camera's masks cannot be used."""
    _check_regions("masks", {str(number): mask for number, mask in enumerate(keys.masks, 1)})


def _check_measures(options: Mapping[str, Any]) -> None:
    """Raise SensorError if only some keys are given that stand in for `floor`. A default would misplace objects."""
    keys = ("height_m", "tilt_deg", "lens" if "lens" in options else "view_deg")
    missing = [key for key in keys if key not in options]
    if missing and ("height_m" in options or "tilt_deg" in options):
        raise SensorError(
            f"[sensor] is missing {' and '.join(missing)}; give the camera's height_m, its tilt_deg downwards, and its "
            "vertical view_deg"
        )


def _check_regions(option: str, regions: Mapping[str, Points]) -> None:
    """Raise SensorError if a zone, line or mask cannot be used."""
    if len(regions) > REGIONS_MAX:
        raise SensorError(
            f"{option} in [sensor] has {len(regions)} entries; give at most {REGIONS_MAX}"
        )
    for name, points in regions.items():
        if not is_id(name):
            raise SensorError(
                f'{option} in [sensor]: the name "{name}" must be {ID_WORDS}; rename it'
            )
        if option == "lines" and name == OBSTACLES:
            raise SensorError(
                f'lines in [sensor]: "{name}" is the name of a built-in counter; rename it'
            )
        flaw = image_flaw_of(points, is_line=option == "lines")
        if flaw:
            raise SensorError(
                f"{option}.{name} in [sensor] {flaw}; see docs/reference/keys.md#camera"
            )
