"""The device of `bad_models_survived`: it runs inferences on the same input while bad versions are offered."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from bench.common.waiting import until
from bench.models.model_device import ModelDevice
from flockmq_agent.contract.messages import Inference, ModelStatus, PayloadInvalid, decode
from flockmq_agent.engine.worker.process_exit import LATE
from flockmq_broker.topics.contract import classify

if TYPE_CHECKING:
    from flockmq_broker.node.node import Delivered

__all__ = ["BadModelDevice"]

AGAIN: Final = 2
"""Inferences to wait for after a rejection; the first may have started before it."""
_POLL_S: Final = 0.002


class BadModelDevice(ModelDevice):
    """Checks each of its own inferences, and the status that it reports for each version."""

    async def open(self, **settings: Any) -> int:
        """Start; return the port."""
        self._statuses: dict[str, ModelStatus] = {}
        self._expected: tuple[float, ...] = ()
        self._inferences = self._wrong = 0
        self._last_ns = self._longest_ns = 0
        port = await super().open(**settings)
        self._device.node.subscribe(self._on_messages)
        return port

    async def expect(self, *, outputs: list[float]) -> None:
        """Set the outputs of the good version, and reset the counters."""
        self._expected = tuple(outputs)
        self._inferences = self._wrong = self._longest_ns = 0

    async def offer(self, *, manifest: str, version: str, within_s: float) -> dict[str, Any]:
        """Publish a version; return the device's status for it, and whether it goes on with the good version."""
        wrong, ends_s = self._wrong, time.monotonic() + within_s
        await self._device.publish_model(manifest.encode())
        await until(lambda: self._has_outcome(version), within_s=within_s, every_s=_POLL_S)
        count, left_s = self._inferences + AGAIN, ends_s - time.monotonic()
        await until(lambda: self._inferences >= count, within_s=left_s, every_s=_POLL_S)
        status = self._statuses.pop(version, None)
        rejected = status is not None and status.state in {"failed", "refused", "waiting"}
        return {
            "state": status.state if status is not None else "no status",
            "reason": status.reason if status is not None else "",
            "survived": rejected and self._inferences >= count and self._wrong == wrong,
        }

    async def counted(self) -> dict[str, Any]:
        """Return the counters since `expect`."""
        worker = self._device.report()["worker"]
        return {
            **await super().counted(),
            "workers_lost": worker["workers_lost"],
            "inferences": self._inferences,
            "wrong_outputs": self._wrong,
            "longest_pause_ms": self._longest_ns / 1e6,
        }

    def _has_outcome(self, version: str) -> bool:
        """Return whether the version was rejected, or was deferred because its worker hung."""
        status = self._statuses.get(version)
        if status is None:
            return False
        return status.state not in {"missing", "waiting"} or LATE[0] in status.reason

    def _on_messages(self, batch: list[Delivered]) -> None:
        for message in batch:
            name = classify(message.topic).name
            if name in {"inference", "model-status"}:
                try:
                    decoded = decode(name, message.payload)
                except PayloadInvalid:
                    continue
                if isinstance(decoded, ModelStatus):
                    self._statuses[decoded.version] = decoded
                elif isinstance(decoded, Inference):
                    self._record(decoded)

    def _record(self, inference: Inference) -> None:
        now_ns = time.monotonic_ns()
        if self._inferences:
            self._longest_ns = max(self._longest_ns, now_ns - self._last_ns)
        self._last_ns = now_ns
        self._inferences += 1
        self._wrong += bool(self._expected) and inference.forecast != self._expected
