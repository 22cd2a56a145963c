"""`FEATURE_PARTS`: the parts that the features add to a device, and the condition for each.

Take `hourly_counts`. If device.toml has `[[hourly]]`, the device imports `HourlyCountsPart` from that folder's
`part.py`, and starts it after the part `rules`. Any other device spends no memory on it.
"""

from typing import Final

from flockmq_agent.part_table import PartSpec

FEATURE_PARTS: Final = {
    "tables": [
        PartSpec("power", "flockmq.features.power:PowerPart"),
    ],
    "reports": [
        PartSpec("stop queries", "flockmq.features.hall.stops.queries:StopQueries"),
        PartSpec(
            "former home assistant",
            "flockmq.features.home_assistant.stale_topics:StaleTopicCleaner",
        ),
        PartSpec(
            "home assistant",
            "flockmq.features.home_assistant:HomeAssistantPart",
            lambda context: context.config.home_assistant,
        ),
    ],
    "observer": [
        PartSpec(
            "history",
            "flockmq.features.history:HistoryPart",
            lambda context: context.config.history or context.config.http,
        ),
        PartSpec(
            "stops", "flockmq.features.hall.stops:StopsPart", lambda context: context.config.command
        ),
    ],
    "inference": [
        PartSpec(
            "detectors",
            "flockmq.features.cameras.published_detectors:DetectorsPart",
            lambda context: context.runs_detectors,
        ),
        PartSpec(
            "shared inference",
            "flockmq.features.offloading:OffloadingPart",
            lambda context: context.config.uses_offloading,
        ),
    ],
    "readers": [
        PartSpec(
            "lost objects",
            "flockmq.features.hall.lost_objects:LostObjectsPart",
            lambda context: context.config.keeps_lost_robots,
        ),
        PartSpec("last poses", "flockmq.features.hall.last_poses:LastPosesPart"),
        PartSpec(
            "commands",
            "flockmq.features.hall.commands:CommandsPart",
            lambda context: context.config.command,
        ),
        PartSpec("release", "flockmq.features.hall.release:ReleasePart"),
        PartSpec("learning", "flockmq.features.learning:LearningPart"),
        PartSpec(
            "label routes",
            "flockmq.features.learning.page:LabelRoutes",
            lambda context: context.config.learning and context.config.http,
            has_only_routes=True,
        ),
        PartSpec(
            "refit",
            "flockmq.features.learning.refit:RefitPart",
            lambda context: context.config.refits,
        ),
        PartSpec("sites", "flockmq.features.sites:SitesPart"),
        PartSpec(
            "site pages",
            "flockmq.features.sites.pages:RemoteSitePages",
            lambda context: context.config.http,
            has_only_routes=True,
        ),
        PartSpec("rules", "flockmq.features.rules:RulesPart", lambda context: context.config.rule),
        PartSpec(
            "hourly",
            "flockmq.features.hourly_counts:HourlyCountsPart",
            lambda context: context.config.hourly,
        ),
        PartSpec(
            "pictures",
            "flockmq.features.cameras.images:ImagesPart",
            lambda context: context.has_images,
        ),
        PartSpec(
            "received pictures",
            "flockmq.features.http.page.cameras.received_images:ReceivedImages",
            lambda context: context.config.http,
        ),
        PartSpec(
            "picture routes",
            "flockmq.features.http.page.cameras.images:ImageRoutes",
            lambda context: context.config.http,
            has_only_routes=True,
        ),
        PartSpec("http", "flockmq.features.http:HttpPart", lambda context: context.config.http),
        PartSpec(
            "release route",
            "flockmq.features.hall.release.route:ReleaseRoute",
            lambda context: context.config.http,
            has_only_routes=True,
        ),
        PartSpec(
            "stops route",
            "flockmq.features.hall.stops.route:StopsRoute",
            lambda context: context.config.http,
            has_only_routes=True,
        ),
        PartSpec(
            "open inference",
            "flockmq.features.inference_server:KServePart",
            lambda context: context.config.http and context.config.uses_offloading,
        ),
    ],
    "floor": [
        PartSpec(
            "tracker",
            "flockmq.features.floor_tracker:TrackerPart",
            preloaded=(
                "flockmq.features.floor_tracker.observer",
                "flockmq.features.floor_tracker.scans",
            ),
        ),
    ],
    "sensors": [
        PartSpec(
            "model pictures",
            "flockmq.features.cameras.model_pictures:ModelPicturesPart",
            lambda context: context.config.model and context.config.model.takes_pictures,
        ),
        PartSpec(
            "calibration",
            "flockmq.features.cameras.calibration:CalibrationPart",
            lambda context: any(
                hasattr(sensor, "newest_boxes") for sensor in context.sensors.values()
            ),
        ),
    ],
}
"""In start order, by the device's own part that they follow. A part may use the parts that start before it."""
