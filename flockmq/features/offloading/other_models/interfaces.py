"""Finds the interface (input, pixel scaling and classes) of the model version that a helper runs.

That is usually the published version, whose manifest every device has. During a rollout, or after a failed trial, the
helper runs an earlier one. The caller then uses what it has seen before, or asks the helper. A camera also asks once
about the published version, since the manifest lacks what its file states.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.model_interface import INTERFACE_SERVICE, ModelInterface
from flockmq_broker.api.errors import CallError, Refused
from flockmq_broker.api.runtime import start_task, store_newest

if TYPE_CHECKING:
    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker
    from flockmq_agent.models.published_models import PublishedModels
    from flockmq_broker.api.node import RpcEndpoint

INTERFACES_MAX: Final = 256
"""Maximum number of remembered versions: four for each of the 64 experts that `[ask]` may name."""
FETCH_S: Final = 10.0
"""Time-out for fetching an interface. The names of 6,500 classes take 3 s at 250 kbit/s."""

_Key: TypeAlias = tuple[str, str, str]
"""A model's name, its version, and the digest of its file."""


class HelperInterfaces:
    """The interfaces of the versions that helpers offer."""

    def __init__(self, published: PublishedModels, calls: RpcEndpoint) -> None:
        self._published = published
        self._calls = calls
        self._interfaces: dict[_Key, ModelInterface] = {}
        self._fetching: dict[tuple[str, str], asyncio.Task[None]] = {}
        """The running fetches, by device and model. One may outlast its request, and then serves the next."""

    async def of(
        self, worker: RemoteWorker, due_s: float, *, is_detector: bool = False
    ) -> ModelInterface | None:
        """Return the interface of a worker's offer; None if the worker does not tell it.

        Raises:
            JobRefusedError: The deadline has passed first.
        """
        offer = worker.offer
        key, source = (offer.name, offer.version, offer.id), (worker.device, offer.name)
        if not is_detector:
            self._remember_published(offer.name)
        if key not in self._interfaces:
            if source not in self._fetching:
                fetch = self._fetch(worker.device, key)
                self._fetching[source] = start_task(fetch, f"the interface of {offer.name}")
            left_s = max(0.0, due_s - time.monotonic())
            done, _ = await asyncio.wait({self._fetching[source]}, timeout=left_s)
            if not done:
                raise JobRefusedError("late", f"{worker.device} has not described its version yet")
            self._remember_published(offer.name)  # in case that the helper could not tell
        return self._interfaces.get(key)

    async def _fetch(self, device: str, key: _Key) -> None:
        name, version, _ = key
        try:
            reply = await self._calls.call(
                device, INTERFACE_SERVICE, name.encode(), timeout=FETCH_S, binary=True
            )
            interface = ModelInterface.decode(reply)
        except (CallError, Refused, ValueError, RecursionError):  # msgspec raises ValueErrors
            return
        finally:
            del self._fetching[device, name]
        if interface.version == version:
            store_newest(self._interfaces, key, interface, INTERFACES_MAX)

    def _remember_published(self, name: str) -> None:
        manifest = self._published.manifest(name)
        if manifest is not None and manifest.is_single_tensor:
            key = name, manifest.version, manifest.variants[0].content.sha256
            interface = self._interfaces.get(key) or ModelInterface.of(manifest)
            store_newest(self._interfaces, key, interface, INTERFACES_MAX)
