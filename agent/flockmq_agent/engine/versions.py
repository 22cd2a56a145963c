"""The files of a model version, and a version that is loaded in a worker."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_agent.engine.inference_client import InferenceClient
    from flockmq_agent.engine.results import ModelInfo

    Check = Callable[[InferenceClient, InferenceClient, ModelInfo], Awaitable[str]]


class ModelFile(NamedTuple):
    """A model file and its SHA-256 in lower-case hex, which its creator has computed from these bytes or checked."""

    data: bytes
    sha256: str


class LoadedVersion(NamedTuple):
    """A loaded version with its own worker."""

    client: InferenceClient
    info: ModelInfo
    """Description of the version's CPU file."""
    compiled: ModelFile | None
    """The version's Edge TPU file, if it has one."""
    check: Check
    """Checks the Edge TPU file once the accelerator has loaded it. Takes the clients of the CPU and of the Edge TPU,
    and returns the problem, or an empty string."""
