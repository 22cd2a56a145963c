"""The options of `flockmq model pack` for detectors and for examples, and what a swarm's folder adds to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

    from flockmq_agent.models.manifest import Draft


class DetectorOptions(NamedTuple):
    """The command-line options that describe a detection model."""

    format: str = ""
    """The detector's output format; empty if the model is not a detector."""
    labels: Path | None = None
    size: tuple[int, int] | None = None
    """Width and height of the input images, if the model file does not fix them."""
    tolerates: Callable[[Draft, set[str]], bool] = lambda *_: False
    """Tells whether a version is packed although its labels contradict its file, given the names that are right."""
    own_keys: tuple[str, ...] = ()
    """See `Draft.own_keys`."""


class FolderUse(NamedTuple):
    """What a swarm's folder says about the use of a version."""

    fed_inputs: Collection[str]
    """The keys of `inputs` in `[model]`."""
    is_offloaded: bool
    """Whether the rovers ask other devices, or serve them."""
    earlier_ranges: tuple[str, ...]
    """The `range` of the nearest lower version that has that key."""


class ExampleOptions(NamedTuple):
    """The command-line options for example inputs."""

    folder: Path | None = None
    """The folder with a subfolder of example inputs for each label."""
    output: str = ""
    """Name of the model output that has the features; may be empty if there is only one output."""
