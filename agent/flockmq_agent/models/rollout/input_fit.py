"""What a rollout needs to know about the inputs that a device gives to its model.

Settings alone do not show whether a version fits, since a reading may be an array of any length, or may never come. A
device therefore compares the new version with the one that it replaces, on the same readings. While neither can run, as
on a parked rover, the question may stay open.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.models.manifest import Manifest

WRONG_SHAPE: Final = "wrong shape"
"""The reason under which a version that does not fit is counted."""
NO_INPUT: Final = "no input"
"""The reason of a version that waits for a value which the previous version does not need."""


class InputFit(NamedTuple):
    """Whether a version can run on this device's inputs at least as well as the version that it replaces."""

    state: Literal["fits", "unknown", "wrong shape", "no input"]
    detail: str = ""
    """What is wrong or missing; empty unless the version must not run."""


FITS: Final = InputFit("fits")
UNKNOWN: Final = InputFit("unknown")


class InputKeys(NamedTuple):
    """The keys of `[model.inputs]`, which a device publishes in its model status."""

    configured: tuple[str, ...] = ()
    unused: tuple[str, ...] = ()
    """The keys that the running version does not take."""


class ResultCounts(NamedTuple):
    """How many results a model has published, and how many it has withheld because its robot may not move."""

    published: int = 0
    withheld: int = 0


class ModelInputs(NamedTuple):
    """The source of a model's inputs. The defaults suit a model whose inputs come from other devices."""

    compare: Callable[[ModelInfo, ModelInfo | None], InputFit] = lambda *_: FITS
    """Given a new model and the one that it replaces, returns how the new one fits. It is called repeatedly."""
    on_switch: Callable[[], None] = lambda: None
    """Called when another version may have come into use."""
    keys: Callable[[], InputKeys] = InputKeys
    describe_unusable: Callable[[Manifest, Manifest | None], str] = lambda *_: ""
    """Given a new manifest and the running one, returns why the new one alone rules its version out; else empty."""
    describe_dropped: Callable[[Sequence[TensorInfo], Sequence[TensorInfo]], str] = lambda *_: ""
    """Given the inputs of the replaced version and of the new one, describes one that needs consent to be dropped."""
    results: Callable[[], ResultCounts] = ResultCounts
