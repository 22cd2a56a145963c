"""Runs versions of a detector on the films of its cameras, and counts the frames in which each finds each kind."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.cli.commands.model.detectors import describe_detector, prepare_detector
from flockmq.cli.commands.model.packing_options import DetectorOptions
from flockmq.cli.commands.swarm.compared_versions import Runnable
from flockmq.cli.commands.swarm.film_counts import FilmCounts
from flockmq.features.cameras.capture.libraries import OPENCV
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.rotation import rotated
from flockmq.features.cameras.detection.detections import match_names
from flockmq.features.cameras.detection.formats import Format
from flockmq.features.cameras.options import read_camera_options
from flockmq.models.packing.builder import VersionDescription, pack, read_models
from flockmq_agent.contract.errors import ModelUnusable, SensorError
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, kind_of
from flockmq_agent.engine.runtimes.stated_classes import SSD_OPERATOR
from flockmq_agent.models.manifest import RolloutPolicy

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq.features.cameras.options import Options
    from flockmq_agent.models.manifest import Draft

LOOK_S: Final = 8.0
"""Time for one look at all films, after which each gives only FRAMES_MIN frames. A user waits for it."""
FRAMES_MIN: Final = 3
"""The fewest frames of which one can say that most show something."""
_TRIAL: Final = VersionDescription("detector", "0", "detection", RolloutPolicy(), 0.0, 1.0, 1, None)
"""Describes a version that is only tried here."""


class Films:
    """The films of the cameras that use one detector.

    Args:
        cameras: The table of each camera.
        devices: The names for which `{device}` may stand.

    Raises:
        SensorError: There are no films, OpenCV is missing, or a table is invalid.
    """

    def __init__(self, cameras: Sequence[Mapping[str, Any]], devices: Sequence[str]) -> None:
        self._films = [
            (film, options)
            for options in map(read_camera_options, cameras)
            for film in _films_of(options, devices)
        ]
        self.unreadable: dict[str, str] = {}
        """Why each film that `count` has left out cannot be read."""
        if not self._films:
            raise SensorError("the folder has no videos for its cameras")
        try:
            import cv2  # noqa: F401, PLC0415 - OpenCV is optional
        except ImportError:
            raise SensorError(f"reading videos needs OpenCV; {OPENCV.how_to_install()}") from None

    def count(self, versions: Sequence[Runnable]) -> list[FilmCounts]:
        """Run versions on the same frames of each film.

        Raises:
            AgentError: A version does not run, or a camera cannot use it.
        """
        from flockmq.features.cameras.capture.film_frames import spread_frames  # noqa: PLC0415 - it needs OpenCV
        from flockmq.features.cameras.photo_check import KindFinder  # noqa: PLC0415 - it needs OpenCV

        counts, finders, camera = [], [], None
        for film, options in self._films:
            if options is not camera:
                finders, camera = [KindFinder(*version, options) for version in versions], options
            found: list[Counter[str]] = [Counter() for _ in versions]
            frames, until_s = 0, time.monotonic() + LOOK_S / len(self._films)
            try:
                with closing(spread_frames(film)) as pictures:
                    for picture in pictures:
                        upright = np.ascontiguousarray(rotated(picture, options.rotate))
                        for counter, finder in zip(found, finders, strict=True):
                            counter.update(finder.kinds_in(upright))
                        frames += 1
                        if frames >= FRAMES_MIN and time.monotonic() > until_s:
                            break
            except SourceLost as error:
                self.unreadable[film.name] = str(error)
                continue
            kinds = list(options.kinds) or sorted(set().union(*found))
            _, new_names = match_names(() if options.kinds else found[0], finders[-1].model.names)
            counts.append(FilmCounts(film.name, frames, kinds, found, bool(new_names)))
        return counts

    def in_each_format(
        self, files: Sequence[Path], labels: Path | None, size: tuple[int, int] | None
    ) -> list[Runnable]:
        """Return a detector in each format that fits its files and labels. Raises AgentError."""
        sources = [file for file in read_models(files) if kind_of(file[1]) in SOURCE_KINDS][:1]
        if not sources:
            return []
        # An SSD has the shapes of a YOLO, as which it would find objects everywhere.
        is_ssd = any(SSD_OPERATOR in data for _, data in sources)
        drafts: dict[bytes, Draft] = {}  # most formats run the same file
        versions = {}
        for format_ in [Format.SSD] if is_ssd else Format:
            options = DetectorOptions(format_, labels, size)
            with suppress(ModelUnusable):
                prepared = prepare_detector(sources, options)
                ((_, data),) = prepared
                if data not in drafts:
                    drafts[data], _ = pack(_TRIAL, prepared)
                draft = describe_detector(drafts[data], options, prepared)
                versions[draft.detection.format] = Runnable(draft, data)
        return list(versions.values())


def _films_of(options: Options, devices: Sequence[str]) -> list[Path]:
    """Return the files that a camera plays on any device: those of `film`, or else of `source`."""
    name = options.film or str(options.source)
    paths = dict.fromkeys(Path(name.replace("{device}", device)) for device in devices)
    return [path for path in paths if path.is_absolute() and path.is_file()]
