"""`FEATURES`: the one table through which the features in `optional/` attach to the essential code.

The essential code, which is everything outside `optional/`, never imports a feature. It asks this table, which imports
a module only when it is needed. The table itself is outside `optional/`, so that it can name a feature whose folder
has been deleted. All layers read it, so it cannot import the types of `Config` and `PartContext`.
"""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping


class OptionalPart(NamedTuple):
    """A part that starts right after the part named in `after`, if its condition holds for the `PartContext`."""

    name: str
    import_path: str
    after: str
    is_needed: Callable[[Any], object] = lambda _: True


class OptionalCommand(NamedTuple):
    """A command of the typer `app` in `module`, or that whole app as a group. `--help` lists it below `after`."""

    name: str
    module: str
    after: str
    parent: str = ""
    """The essential group that has the command, such as `model`."""
    is_group: bool = False


class OptionalFeature(NamedTuple):
    """A row of `FEATURES`. Its modules are named relative to its folder."""

    folder: str
    keys: Mapping[str, Callable[[Any], object]] = {}
    """The tables and keys of device.toml that need the feature, each with its condition on the `Config`."""
    parts: tuple[OptionalPart, ...] = ()
    commands: tuple[OptionalCommand, ...] = ()
    hooks: Mapping[str, str] = {}
    """`module:name` of each object that the essential code asks for with `load_hook` or `load_hooks`."""
    factories: Mapping[str, tuple[str, ...]] = {}
    """The factories of sensors and model inputs, each with those of its options that are paths."""
    sensor_keys: Mapping[str, str] = {}
    """The keys of `[sensor]` that select one of these factories, with its released name, which stored hashes cover."""

    @property
    def path(self) -> Path:
        """The feature's folder."""
        return Path(__file__).parent / "optional" / self.folder

    @property
    def is_installed(self) -> bool:
        """Whether this installation has the feature."""
        return (self.path / "__init__.py").is_file()

    def full_name(self, name: str) -> str:
        """Return the absolute form of `module` or `module:name`."""
        return f"flockmq_agent.optional.{self.folder}.{name}"

    def require(self, asked_by: str) -> None:
        """Raise a `ConfigError` that begins with `asked_by` if the feature is not installed."""
        if not self.is_installed:
            raise ConfigError(
                f"{asked_by} needs the optional feature flockmq_agent/optional/{self.folder}, which is missing from "
                "this installation; install the complete flockmq package to use it"
            )

    def load(self, name: str) -> Any:
        """Import `module:name`."""
        module, _, attribute = self.full_name(name).partition(":")
        return getattr(import_module(module), attribute)


FEATURES: Final = (
    OptionalFeature(
        "cameras",
        keys={
            "a picture in the inputs of [model]": lambda config: (
                config.model and config.model.takes_pictures
            )
        },
        parts=(
            OptionalPart(
                "pictures", "images.part:ImagesPart", "hourly", lambda context: context.has_images
            ),
            OptionalPart(
                "picture routes",
                "page.images:ImageRoutes",
                "pictures",
                lambda context: context.config.http,
            ),
            OptionalPart(
                "model pictures",
                "model_pictures.part:ModelPicturesPart",
                "sensors",
                lambda context: context.config.model and context.config.model.takes_pictures,
            ),
            OptionalPart(
                "calibration",
                "calibration.part:CalibrationPart",
                "model pictures",
                lambda context: any(
                    hasattr(sensor, "newest_boxes") for sensor in context.sensors.values()
                ),
            ),
        ),
        commands=(
            OptionalCommand("calibrate", "cli.app", "keep", parent="fleet"),
            OptionalCommand("detect", "cli.app", "history", parent="model"),
        ),
        hooks={
            "camera in [sensor.scan]": "foreign_boxes:BoxPlacer",
            "check camera setting": "setting:check_setting",
            "prepare detector": "cli.detectors:prepare_detector",
            "describe detector": "cli.detectors:describe_detector",
            "read picture": "cli.detectors:read_stretched",
        },
        factories={"sensor:make": ("source", "model", "edge_tpu_model", "labels", "lens")},
        sensor_keys={"source": "flockmq_agent.sensors.camera.sensor:make"},
    ),
    OptionalFeature(
        "hall",
        keys={
            "[[command]]": lambda config: config.command,
            "a rule about the floor": lambda config: config.keeps_lost_objects,
        },
        parts=(
            OptionalPart("stop queries", "stops.queries:StopQueries", "reports"),
            OptionalPart(
                "stops", "stops.part:StopsPart", "history", lambda context: context.config.command
            ),
            OptionalPart(
                "lost objects",
                "lost_objects.part:LostObjectsPart",
                "readers",
                lambda context: context.config.keeps_lost_objects,
            ),
            OptionalPart(
                "commands",
                "commands.part:CommandsPart",
                "lost objects",
                lambda context: context.config.command,
            ),
            OptionalPart("release", "release.part:ReleasePart", "commands"),
            OptionalPart(
                "release route",
                "release.route:ReleaseRoute",
                "http",
                lambda context: context.config.http,
            ),
            OptionalPart(
                "stops route", "stops.route:StopsRoute", "http", lambda context: context.config.http
            ),
        ),
        commands=(
            OptionalCommand("stops", "cli.app", "status"),
            OptionalCommand("release", "cli.app", "stops"),
            OptionalCommand("hall", "cli.plan.app", "fleet", is_group=True),
        ),
        hooks={
            "doctor checks": "cli.safety_settings:check_safety_settings",
            "flockmq demo hall": "demo.command:demo",
            "hall demo options": "demo.command:HallOptions",
        },
    ),
    OptionalFeature(
        "home_assistant",
        keys={"[home_assistant]": lambda config: config.home_assistant},
        parts=(
            OptionalPart("former home assistant", "stale_topics:StaleTopicCleaner", "reports"),
            OptionalPart(
                "home assistant",
                "part:HomeAssistantPart",
                "former home assistant",
                lambda context: context.config.home_assistant,
            ),
        ),
    ),
    OptionalFeature(
        "hourly_counts",
        keys={"[[hourly]]": lambda config: config.hourly},
        parts=(
            OptionalPart(
                "hourly", "part:HourlyCountsPart", "rules", lambda context: context.config.hourly
            ),
        ),
    ),
    OptionalFeature(
        "inference_server",
        keys={
            "grpc_port in [http]": lambda config: config.http and config.http.grpc_port is not None
        },
        parts=(
            OptionalPart(
                "open inference",
                "part:KServePart",
                "http",
                lambda context: context.config.http and context.config.uses_offloading,
            ),
        ),
    ),
    OptionalFeature(
        "junctions",
        hooks={"flockmq demo city": "demo.command:demo"},
        factories={"sensor:make": ("directory",), "forecast:make": ("network",)},
    ),
    OptionalFeature(
        "learning",
        keys={
            "[learn]": lambda config: config.learn,
            "keep_answers in [ask]": lambda config: config.ask and config.ask.keep_answers,
        },
        parts=(
            OptionalPart("learning", "part:LearningPart", "release"),
            OptionalPart(
                "label routes",
                "page:LabelRoutes",
                "learning",
                lambda context: context.config.learning and context.config.http,
            ),
            OptionalPart(
                "refit",
                "refit.part:RefitPart",
                "label routes",
                lambda context: context.config.refits,
            ),
        ),
        commands=(
            OptionalCommand("teach", "cli.app", "detect", parent="model"),
            OptionalCommand("labels", "cli.app", "teach", parent="model"),
            OptionalCommand("refit", "cli.app", "labels", parent="model"),
        ),
        hooks={"--examples": "cli.labels:add_labels", "check labels": "cli.labels:check_labels"},
    ),
    OptionalFeature(
        "offloading",
        keys={"[ask]": lambda config: config.ask, "[share]": lambda config: config.share},
        parts=(
            OptionalPart(
                "shared inference",
                "part:OffloadingPart",
                "inference",
                lambda context: context.config.uses_offloading,
            ),
        ),
        hooks={"Fleet.infer": "fleet_models:models_of_others"},
    ),
    OptionalFeature(
        "sites",
        keys={"sites in [[bridge]]": lambda config: any(bridge.sites for bridge in config.bridge)},
        parts=(
            OptionalPart("sites", "part:SitesPart", "refit"),
            OptionalPart(
                "site pages", "pages:RemoteSitePages", "sites", lambda context: context.config.http
            ),
        ),
        commands=(OptionalCommand("backbone", "cli.app", "calibrate", parent="fleet"),),
        hooks={
            "flockmq status --sites": "cli.status:sites",
            "--backbone": "cli.backbone:publish_to_backbone",
            "flockmq fleet keep --backbone": "cli.backbone:keep",
        },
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
    """Return the essential names, with each key of `after` inserted behind the name that it maps to."""
    ordered = []
    for name in names:
        ordered += [
            name,
            *in_order((follower for follower in after if after[follower] == name), after),
        ]
    return ordered
