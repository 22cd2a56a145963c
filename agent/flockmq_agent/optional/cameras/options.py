"""The options of a camera in device.toml."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.config.tables.camera_keys import CameraKeys, Points, Side
from flockmq_agent.core.config.tables.types import ID_PATTERN, ID_WORDS
from flockmq_agent.core.interfaces.images import Intrinsics  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.optional.cameras.geometry.point_checks import calibration_flaw, fatal_flaw
from flockmq_agent.optional.cameras.geometry.polygons import image_flaw_of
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

    A camera with `floor` or `height_m` watches no ground that it cannot see. These checks have limits:

    - An obstruction goes unnoticed if it takes less than a fourteenth of the picture, or looks like the bare ground.
    - Sudden sunlight counts as an obstruction until it ends, or until you confirm the view.
    - The top and bottom tenths may hold a clock, so a view without detail in between counts as covered.
    - A camera on a robot does not notice that it is turned or partly covered.
    """

    source: Annotated[int, Meta(ge=0, le=255)] | Annotated[str, Meta(min_length=1)]
    """A USB camera as `/dev/v4l/by-id/...` or its number; a Pi's module as `picamera` or `picamera:1`; an `rtsp`,
    `rtsps`, `http` or `https` stream; the address of a snapshot, which is fetched twice a second; or a video file,
    which repeats. Prefer RTSP to MJPEG over HTTP, whose lag is unknown. H.264 arrives one frame late. Write `#`,
    `/` and `?` in a password as `%23`, `%2F` and `%3F`. FFmpeg decodes inside the device's process, so use only
    cameras that you trust. `{device}` in a path stands for the device's id, unless a file has that very name."""
    model: str = ""
    """Path of a detection model; empty: `detector` is used alone."""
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
    """Width and height of the model's input images, if its file leaves them open. A YOLO with a 16:9 camera is faster
    with `[640, 360]`. DETR needs `[1066, 800]`, or `[1333, 750]` for 16:9; RT-DETR and D-FINE take `[640, 640]`."""
    detector: Annotated[str, Meta(pattern=ID_PATTERN)] | None = None
    """Name of a published detection model, in place of `model`. This device runs its current version, whose package
    overrides `format`, `labels` and `size`. With `[ask]` or `[share]`, the devices that share it run it instead, and
    frames leave the device. If none answers within half of `deadline_ms`, `model` then runs, which needs the same
    classes, format and size. Without it, the frame counts as failed."""
    unsigned: bool = False
    """Like `unsigned` in `[model]`, for the `detector` of a device without that table."""
    edge_tpu_model: str = ""
    """The file of `model` that is compiled for an Edge TPU; empty: no Edge TPU is used. It is tried against `model`,
    and is not used if their results differ by more than rounding explains."""
    labels: str = ""
    """A file with the class names: one on each line, lines such as `0 person`, CSV with a column `name`, JSON such as
    Hugging Face's config.json, YAML with `names`, or TensorFlow's label map. A first name such as `background` is
    dropped if there is one name too many. Number them from 1 for a model trained with rfdetr up to 1.4.3. Names that
    [contradict the file](../guide/published-models.md#a-detectors-labels) are a problem in the status.
    Default: the names in `model`, or else `class-0` and so on."""
    kinds: tuple[str, ...] = ()
    """The classes to report, in upper or lower case; default: all."""
    score_min: Fraction = 0.5
    """Minimum score of a detection that counts. Somewhat lower ones only help an object to keep its id."""
    pixels_min: Annotated[int, Meta(ge=1, le=4096)] = 25
    """The least height in the model's input at which it reliably finds an object; coverage ends there. On PETS 2009,
    YOLOX-Nano finds 96 % of the people above 30 pixels, and 64 % of those at 15 to 20."""
    overlap_min: Annotated[float, Meta(gt=0, le=1)] = 0.3
    """Minimum overlap (IoU) of an object with its next detection, as in SORT."""
    frames_min: Annotated[int, Meta(ge=1, le=100)] = 3
    """Consecutive frames with a detection before an object is reported, as in SORT."""
    gone_ms: Annotated[int, Meta(ge=0, le=600_000)] = 2_000
    """Time without a detection until an object is gone."""
    lost_ms: Annotated[int, Meta(ge=0, le=600_000)] = 300
    """Time without a detection until an object no longer counts in readings: one missed frame at five a second. Raise
    it where things stand and are often hidden."""
    rest_ms: Annotated[int, Meta(ge=0, le=20_000)] | None = None
    """Maximum time for which the model rests while nothing moves; default: 5000. A calibrated camera has the default 0,
    and so examines every frame. Somebody who hardly differs from the background can be missed for this long. Mask what
    keeps changing, such as a clock."""
    deadline_ms: Annotated[int, Meta(ge=1, le=60_000)] = 1_000
    """Maximum age of a frame when the model becomes free; older frames are skipped."""
    frozen_ms: Annotated[int, Meta(ge=100, le=60_000)] | None = None
    """How long a camera may repeat a picture before it counts as frozen; default: 1,400, or 20,000 for a video with
    timestamps. An encoder may repeat a still room until its next key frame; with one every second, write 1400. A higher
    value also lets it send nothing for that long. A clock in the picture hides a frozen scene unless it is masked."""
    view_checked: Annotated[str, Meta(max_length=64)] = ""
    """Any text, such as a date. A new one says that the calibration fits the present view."""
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
    """The floor points: four or more points on the ground. Each has x and y as fractions of the image, from the
    top left, and then x and y in metres. A fixed camera's are on the map. On a device that moves they are relative to
    it, with x ahead and y to the left. They place the camera. Six or more also reveal a typo, and the distortion of a
    wide lens."""
    height_m: Annotated[float, Meta(ge=0.02, le=5)] | None = None
    """The height of the lens above the ground, on a device that moves. With `tilt_deg` and either `view_deg` or `lens`,
    it places a camera that has no `floor`. The camera looks ahead from the device's position, unless it has a `mount`
    in `[floor.observers.NAME]`. It covers the ground up to 20 times this height away."""
    tilt_deg: Annotated[float, Meta(ge=-60, le=90)] | None = None
    """The angle by which a camera with `height_m` looks down: 0 is level, and a negative angle looks up."""
    lens: Intrinsics | None = None
    """The lens; default: fitted to `floor`. device.toml may instead name a calibration file of OpenCV or ROS. That
    is YAML, JSON or XML with `image_width`, `image_height`, `camera_matrix` and `distortion_coefficients`, and for
    a fisheye `distortion_model: equidistant`. Four points are then enough. The stream may be scaled, but not
    cropped."""
    pictures: Literal["off", "device", "fleet"] = "off"
    """Who sees the live view and the best picture of each object. `device`: programs and browsers on this machine, but
    no reverse proxy. `fleet`: everybody who may open the page of any device."""
    view_deg: Annotated[float, Meta(gt=0, lt=180)] = 40.0
    """The vertical angle of view, from which the camera estimates an obstacle's distance by the height of its box. That
    needs a level camera and an object in full view. Positions on the map follow from `floor` or `height_m`."""
    heights_m: dict[str, Annotated[float, Meta(gt=0, le=100)]] = msgspec.field(default_factory=dict)
    """The real height of each kind, as in `{ forklift = 2.2 }`. It gives the distance of an obstacle, and the place on
    the map of an object whose foot is hidden. Default: 1.5 for distances; on the map, a person has 1.7."""
    mean: Annotated[float, Meta(ge=-1_000, le=1_000)] = 127.5
    """The input of an `ssd` is (pixel - mean) / deviation, with pixels from 0 to 255."""
    deviation: Annotated[float, Meta(ge=0.001, le=1_000)] = 127.5
    """The divisor of an `ssd`'s input; see `mean`."""
    threads: Annotated[int, Meta(ge=1, le=8)] = 1
    """The number of CPU threads that run the detection model."""
    ttl_ms: Annotated[int, Meta(ge=1_000, le=3_600_000)] = 10_000
    """How long other devices keep an obstacle that is not reported again."""

    @property
    def is_placed(self) -> bool:
        """Whether the camera can put its objects on the map."""
        return bool(self.floor or self.height_m)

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
    from flockmq_agent.optional.cameras.geometry.lens_file import read_lens  # noqa: PLC0415 - few cameras need YAML

    chosen = read_options({**options, "lens": None}, Options, page)
    return msgspec.structs.replace(chosen, lens=read_lens(path, chosen.rotate))


def check_geometry(options: Options, *, is_floor_new: bool = True) -> None:
    """Raise SensorError if the zones, lines, masks or floor points of a camera cannot be used.

    Floor points in device.toml may be from an earlier release. Their lesser flaws are problems in the status instead.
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
            f"[sensor] lacks {' and '.join(missing)}; give the camera's height_m, its tilt_deg downwards, and its "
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
