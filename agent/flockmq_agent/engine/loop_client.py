"""What the inference loop needs of a client, so that a cache or another device can stand in for the local worker."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.interfaces.backend import InputArray
    from flockmq_agent.engine.results import InferenceResult

M = TypeVar("M")


class LoopClient(Protocol):
    """The subset of InferenceClient that the loop uses."""

    async def infer_filled(self, fill: Callable[[InputArray], M]) -> tuple[M, InferenceResult]:
        """Run the model on the array that `fill` writes. Return the result of `fill`, and the inference."""


class ModelClient(LoopClient, Protocol):
    """A client that also takes named inputs."""

    async def infer_named(self, fill: Callable[[dict[str, Any]], M]) -> tuple[M, InferenceResult]:
        """Run the model on the named inputs that `fill` stores. Return the result of `fill`, and the inference."""


class NamedInputAdapter(LoopClient):
    """Adapts a client so that the loop's `fill` gets an empty dictionary of named inputs instead of an array."""

    def __init__(self, client: ModelClient) -> None:
        self._client = client

    async def infer_filled(self, fill: Callable[[Any], M]) -> tuple[M, InferenceResult]:
        """Run the model on a dictionary that `fill` populates. Return the result of `fill`, and the inference."""
        return await self._client.infer_named(fill)
