"""`FEATURES`: the one table through which the features in `optional/` attach to the rest of flockmq.

That rest, the *essential code*, never imports a feature. So you can read and run a swarm without them, and a device
spends no memory on the modules that it does not use. Each row names a folder of `optional/`, and what it adds:

- `keys` are the entries of device.toml that need the feature.
- `parts` join the device's own (`part_table.py`), and `commands` join the command line.
- `hooks` are objects that the essential code loads by name, with `load_hook`.
- `factories` and `sensor_keys` are the sensors and model inputs that device.toml can select.

Take `hourly_counts`. If device.toml has `[[hourly]]`, the device imports `HourlyCountsPart` from that folder's
`part.py`, and starts it after the part `rules`. If the folder has been deleted, the device refuses the file and names
the missing feature. That is why this table is outside `optional/`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.optional_rows import OptionalCommand, OptionalFeature, OptionalPart

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


FEATURES: Final = (
    # Cameras as sensors, and pictures as the inputs of a model.
    OptionalFeature(
        "cameras",
        keys={
            "an image in the inputs of [model]": lambda config: (
                config.model and config.model.takes_pictures
            )
        },
        parts=(
            OptionalPart(
                "detectors",
                "detection.part:DetectorsPart",
                after="inference",
                is_needed=lambda context: context.runs_detectors,
            ),
            OptionalPart(
                "pictures",
                "images.part:ImagesPart",
                after="hourly",
                is_needed=lambda context: context.has_images,
            ),
            OptionalPart(
                "received pictures",
                "page.received_images:ReceivedImages",
                after="pictures",
                is_needed=lambda context: context.config.http,
            ),
            OptionalPart(
                "picture routes",
                "page.images:ImageRoutes",
                after="pictures",
                is_needed=lambda context: context.config.http,
                has_only_routes=True,
            ),
            OptionalPart(
                "model pictures",
                "model_pictures.part:ModelPicturesPart",
                after="sensors",
                is_needed=lambda context: (
                    context.config.model and context.config.model.takes_pictures
                ),
            ),
            OptionalPart(
                "calibration",
                "calibration.part:CalibrationPart",
                after="model pictures",
                is_needed=lambda context: any(
                    hasattr(sensor, "newest_boxes") for sensor in context.sensors.values()
                ),
            ),
        ),
        commands=(
            OptionalCommand("calibrate", "cli.app", after="keep", parent="fleet"),
            OptionalCommand("detect", "cli.app", after="history", parent="model"),
        ),
        hooks={
            "camera in [sensor.scan]": "foreign_boxes:BoxPlacer",
            "check camera setting": "setting:check_setting",
            "prepare detector": "cli.detectors:prepare_detector",
            "describe detector": "cli.detectors:describe_detector",
            "read picture": "cli.detectors:read_stretched",
            "films of cameras": "cli.films:Films",
            "recorded pictures": "model_pictures.replay:RecordedPictures",
        },
        factories={"sensor:make": ("source", "film", "model", "edge_tpu_model", "labels", "lens")},
        sensor_keys={"source": "flockmq_agent.sensors.camera.sensor:make"},
    ),
    # Robots in a hall: commands such as speed limits, and the record of their stops.
    OptionalFeature(
        "hall",
        keys={
            "[[command]]": lambda config: config.command,
            "a rule about the floor": lambda config: config.keeps_lost_objects,
        },
        parts=(
            OptionalPart("stop queries", "stops.queries:StopQueries", after="reports"),
            OptionalPart(
                "stops",
                "stops.part:StopsPart",
                after="history",
                is_needed=lambda context: context.config.command,
            ),
            OptionalPart(
                "lost objects",
                "lost_objects.part:LostObjectsPart",
                after="readers",
                is_needed=lambda context: context.config.keeps_lost_objects,
            ),
            OptionalPart(
                "commands",
                "commands.part:CommandsPart",
                after="lost objects",
                is_needed=lambda context: context.config.command,
            ),
            OptionalPart("release", "release.part:ReleasePart", after="commands"),
            OptionalPart(
                "release route",
                "release.route:ReleaseRoute",
                after="http",
                is_needed=lambda context: context.config.http,
                has_only_routes=True,
            ),
            OptionalPart(
                "stops route",
                "stops.route:StopsRoute",
                after="http",
                is_needed=lambda context: context.config.http,
                has_only_routes=True,
            ),
        ),
        commands=(
            OptionalCommand("stops", "cli.app", after="status"),
            OptionalCommand("release", "cli.app", after="stops"),
            OptionalCommand("hall", "cli.plan.app", after="fleet", is_group=True),
        ),
        hooks={
            "doctor checks": "cli.safety_settings:check_safety_settings",
            "flockmq demo hall": "demo.command:demo",
            "hall demo options": "demo.command:HallOptions",
        },
    ),
    # Shows a device's values in Home Assistant.
    OptionalFeature(
        "home_assistant",
        keys={"[home_assistant]": lambda config: config.home_assistant},
        parts=(
            OptionalPart(
                "former home assistant", "stale_topics:StaleTopicCleaner", after="reports"
            ),
            OptionalPart(
                "home assistant",
                "part:HomeAssistantPart",
                after="former home assistant",
                is_needed=lambda context: context.config.home_assistant,
            ),
        ),
    ),
    # Publishes counts by the hour.
    OptionalFeature(
        "hourly_counts",
        keys={"[[hourly]]": lambda config: config.hourly},
        parts=(
            OptionalPart(
                "hourly",
                "part:HourlyCountsPart",
                after="rules",
                is_needed=lambda context: context.config.hourly,
            ),
        ),
    ),
    # Offers the fleet's models over KServe's Open Inference Protocol.
    OptionalFeature(
        "inference_server",
        keys={
            "grpc_port in [http]": lambda config: config.http and config.http.grpc_port is not None
        },
        parts=(
            OptionalPart(
                "open inference",
                "part:KServePart",
                after="http",
                is_needed=lambda context: context.config.http and context.config.uses_offloading,
            ),
        ),
    ),
    # The demo of road junctions that forecast their traffic.
    OptionalFeature(
        "junctions",
        hooks={"flockmq demo city": "demo.command:demo"},
        factories={"sensor:make": ("directory",), "forecast:make": ("network",)},
    ),
    # Teaches a device new labels, and refits a model's last layer.
    OptionalFeature(
        "learning",
        keys={
            "[learn]": lambda config: config.learn,
            "keep_answers in [ask]": lambda config: config.ask and config.ask.keep_answers,
        },
        parts=(
            OptionalPart("learning", "part:LearningPart", after="release"),
            OptionalPart(
                "label routes",
                "page:LabelRoutes",
                after="learning",
                is_needed=lambda context: context.config.learning and context.config.http,
                has_only_routes=True,
            ),
            OptionalPart(
                "refit",
                "refit.part:RefitPart",
                after="label routes",
                is_needed=lambda context: context.config.refits,
            ),
        ),
        commands=(
            OptionalCommand("teach", "cli.app", after="detect", parent="model"),
            OptionalCommand("labels", "cli.app", after="teach", parent="model"),
            OptionalCommand("refit", "cli.app", after="labels", parent="model"),
        ),
        hooks={"--examples": "cli.labels:add_labels", "check labels": "cli.labels:check_labels"},
    ),
    # Maps the messages of MQTT clients to scans and poses, with jq.
    OptionalFeature(
        "mappings",
        hooks={
            "scan or pose in [sensor]": "sensor:PositionSensor",
            "flockmq messages map": "cli:try_mappings",
        },
    ),
    # Runs a model, or some of its stages, on other devices.
    OptionalFeature(
        "offloading",
        keys={"[ask]": lambda config: config.ask, "[share]": lambda config: config.share},
        parts=(
            OptionalPart(
                "shared inference",
                "part:OffloadingPart",
                after="inference",
                is_needed=lambda context: context.config.uses_offloading,
            ),
        ),
        hooks={
            "Fleet.infer": "fleet_models:models_of_others",
            "flockmq model cuts": "cutting.cli:print_cuts",
            "--cut": "cutting.stages:cut",
            "--stage": "cutting.cli:parse_stage",
            "split compiled": "cutting.stages:split_compiled",
            "print stages": "cutting.cli:print_stages",
        },
    ),
    # Joins the meshes of several sites through a backbone broker.
    OptionalFeature(
        "sites",
        keys={"sites in [[bridge]]": lambda config: any(bridge.sites for bridge in config.bridge)},
        parts=(
            OptionalPart("sites", "part:SitesPart", after="refit"),
            OptionalPart(
                "site pages",
                "pages:RemoteSitePages",
                after="sites",
                is_needed=lambda context: context.config.http,
                has_only_routes=True,
            ),
        ),
        commands=(OptionalCommand("backbone", "cli.app", after="calibrate", parent="fleet"),),
        hooks={
            "flockmq status --sites": "cli.status:sites",
            "--backbone": "cli.backbone:publish_to_backbone",
            "flockmq fleet keep --backbone": "cli.backbone:keep",
        },
    ),
    # Connects to third-party brokers. The node attaches it (`flockmq_broker/node/node.py`).
    OptionalFeature(
        "bridge",
        keys={"[[bridge]]": lambda config: config.bridge, "[[hub]]": lambda config: config.hub},
        package="flockmq_broker",
    ),
)


def require_feature(folder: str, asked_by: str) -> None:
    """Raise a `ConfigError` that begins with `asked_by` if the feature in this folder is not installed."""
    next(feature for feature in FEATURES if feature.folder == folder).require(asked_by)


def load_hook(name: str, asked_by: str = "") -> Any:
    """Import the object that one feature offers under this name.

    Raises:
        ConfigError: The feature is not installed. The message begins with `asked_by`, or else with the hook's name.
    """
    (feature,) = (candidate for candidate in FEATURES if name in candidate.hooks)
    feature.require(asked_by or name)
    return feature.load(feature.hooks[name])


def load_hooks(name: str) -> list[Any]:
    """Import the objects that the installed features offer under this name."""
    offering = (feature for feature in FEATURES if name in feature.hooks and feature.is_installed)
    return [feature.load(feature.hooks[name]) for feature in offering]


def in_order(names: Iterable[str], after: Mapping[str, str]) -> list[str]:
    """Return the essential names, with each key of `after` inserted behind the name that it maps to.

    An inserted name can have followers too: `in_order(["a", "b"], {"x": "a", "y": "x"})` gives a, x, y, b.
    """
    ordered = []
    for name in names:
        ordered += [
            name,
            *in_order((follower for follower in after if after[follower] == name), after),
        ]
    return ordered
