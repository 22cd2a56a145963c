"""Differential privacy for offloading: adds noise to tensors that leave the device.

The noise hides small differences in what the sensor saw. The guarantee holds per request: for two tensors that differ
by `hides` quantisation steps in total, the probability of any noisy tensor differs by a factor of at most e^epsilon.
For larger differences the factor grows accordingly.

Each request spends its epsilon from a daily budget, and the spending is persisted before the tensor is sent. Once the
budget is exhausted, the device stops offloading until midnight UTC. The same happens if both the budget file and its
copy are corrupt, because the amount spent is then unknown.

Only the integers of quantised models can get noise (`flockmq_agent/core/privacy_noise.py`).
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np

from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.tensors import PackedTensor
from flockmq_agent.core.privacy_noise import noise
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import StoredValue, get_logger
from flockmq_broker.api.security import DAY_MS

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from flockmq_agent.core.optional_names.offloading import PrivacyConfig

logger = get_logger(__name__)

FILE: Final = "privacy.json"
FLOATS: Final = "[ask.privacy] needs a model with 8-bit tensors"
SPENT: Final = "today's privacy budget is spent"
BLOCKS: Final = 100
"""The budget is reserved on disk in this many blocks, so few requests wait for a write. A restart loses one block."""


class _Spent(msgspec.Struct, frozen=True, order=True):
    day: int = 0
    epsilon: float = 0.0


class PrivacyBudget:
    """The persistent daily privacy budget (epsilon) of a device.

    Args:
        path: The budget file.
        per_day: The epsilon available per day.
        now_ms: Returns the Unix time. The budget's day never goes back, even if the clock does.
    """

    def __init__(self, path: Path, per_day: float, now_ms: Callable[[], int]) -> None:
        copy = path.with_suffix(".copy.json")
        consequence = "today's privacy budget counts as spent unless its other file is intact"
        self._files: list[StoredValue[_Spent | None]] = [
            StoredValue(file_path, _Spent, None, consequence) for file_path in (copy, path)
        ]
        """There are two files, so that losing one does not reset the budget."""
        self._per_day = per_day
        self._now_ms = now_ms
        self.unknown = ""
        """Why the amount spent today is unknown, so that the budget is treated as exhausted; empty if it is known."""
        self.problem = ""
        """Why the last write of the budget failed, which blocked the request; empty if it succeeded."""
        records = [file.stored for file in self._files if file.stored is not None]
        stored = max(records, default=_Spent())
        if not records and any(file.was_damaged for file in self._files):
            stored = _Spent(now_ms() // DAY_MS, per_day)
            self.unknown = (
                f"{path} could not be read, so today's privacy budget counts as spent; if this device has sent "
                f"nothing today, write {{}} into that file and into {copy.name}, and restart the device"
            )
            logger.warning("%s", self.unknown)
            try:
                self._write(stored)  # so that a restart tomorrow finds a valid file
            except SecretUnusable as error:
                logger.error("the privacy budget cannot be stored: %s", error)
        self._stored = stored
        self._spent = stored.epsilon
        self._storing = asyncio.Lock()

    @property
    def left(self) -> float:
        """The epsilon that remains for today."""
        new_day = self._now_ms() // DAY_MS > self._stored.day
        return self._per_day if new_day else max(0.0, self._per_day - self._spent)

    async def spend(self, epsilon: float) -> bool:
        """Spend `epsilon`. Return False if too little remains, or if the spending cannot be persisted."""
        async with self._storing:
            day = max(self._stored.day, self._now_ms() // DAY_MS)
            spent = self._spent if day == self._stored.day else 0.0
            if spent + epsilon > self._per_day:
                return False
            if day != self._stored.day or spent + epsilon > self._stored.epsilon:
                block = max(epsilon, self._per_day / BLOCKS)
                stored = _Spent(day, min(self._per_day, spent + block))
                try:
                    await asyncio.to_thread(self._write, stored)
                except SecretUnusable as error:
                    if not self.problem:
                        logger.error("nothing leaves this device for inference: %s", error)
                    self.problem = str(error)
                    return False
                self._stored, self.unknown, self.problem = stored, "", ""
            self._spent = spent + epsilon
            return True

    def _write(self, spent: _Spent) -> None:
        """Write the amount spent to both files. Raises SecretUnusable."""
        for file in self._files:
            file.value = spent
            file.write()


class PrivacyRefusedError(JobRefusedError):
    """A tensor must not leave this device. No helper is to blame for that."""


class Privacy:
    """Adds noise to the tensors that one device sends, and charges them to its budget.

    Args:
        config: `[ask.privacy]` of device.toml.
        budget: The daily privacy budget.
    """

    def __init__(self, config: PrivacyConfig, budget: PrivacyBudget) -> None:
        self._epsilon = config.epsilon
        self._scale = config.hides / config.epsilon
        self._problem = config.problem
        self._warned = False
        self.budget = budget
        if self._problem:
            self._warn(self._problem)

    def why_not(self, dtype: str) -> str:
        """Return why a tensor of this type must not leave the device now; empty if it may."""
        if self._problem:
            return self._problem
        if dtype == "float32":
            return FLOATS
        if self.budget.left < self._epsilon:
            return self.budget.unknown or SPENT
        return ""

    async def protect(self, packed: PackedTensor) -> PackedTensor:
        """Return a tensor with noise.

        Raises:
            PrivacyRefusedError: Today's budget is exhausted, or the tensor is not quantised.
        """
        why_not = self.why_not(packed.form.dtype)
        if why_not == FLOATS and not self._warned:
            self._warn(why_not)
        if why_not or not await self.budget.spend(self._epsilon):
            raise PrivacyRefusedError("failed", why_not or self.budget.problem or SPENT)
        # Use a thread, since an image of 300 x 300 pixels takes 60 ms.
        return await asyncio.to_thread(_with_noise, packed, self._scale)

    def _warn(self, why_not: str) -> None:
        self._warned = True
        logger.warning("nothing leaves this device for inference: %s", why_not)


def _with_noise(packed: PackedTensor, scale: float) -> PackedTensor:
    kind = np.dtype(packed.form.dtype)
    values = np.frombuffer(packed.data, kind)
    bounds = np.iinfo(kind)
    noisy = np.clip(values + noise(values.size, scale), bounds.min, bounds.max)
    return PackedTensor(packed.form, noisy.astype(kind).tobytes())
