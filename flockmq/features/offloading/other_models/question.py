"""Converts an input of the device's own model for a teacher, gate or expert, in the version that its helper runs.

A picture travels as JPEG at the other model's size, and the helper scales it. If either device lacks OpenCV, or
`[ask.privacy]` adds noise, the caller scales it and sends a tensor. Any other input is sent as it is, provided that
both packages describe the same input.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

from flockmq.features.offloading.other_models.comparison import (
    describe_gate_mismatch,
    describe_input_mismatch,
    describe_output_mismatch,
)
from flockmq.features.offloading.runner import JobAdapter, ModelMismatchError
from flockmq.features.offloading.wire.jpeg import encode_jpeg, load_codec
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.models.manifest import NOT_SHARED

if TYPE_CHECKING:
    from flockmq.features.offloading.other_models.interfaces import HelperInterfaces
    from flockmq.features.offloading.runner import InferenceJob
    from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker
    from flockmq.features.offloading.wire.model_interface import ModelInterface
    from flockmq_agent.core.optional_names.offloading import AskConfig
    from flockmq_agent.engine.tensors.picture_tensor import PictureAtSize

Role: TypeAlias = Literal["teacher", "expert", "gate"]

QUALITY: Final = 90
SLOW_LINK_QUALITY: Final = 75
"""JPEG qualities. A street scene of 224 x 224 pixels takes 17 and 10 kB. At both, MobileNet-V2 keeps its class for at
least 98 % of the photos of which it is sure (measured)."""


class Question(JobAdapter):
    """One input of the device's own model, for another model.

    Args:
        own: The interface of the device's own model.
        picture: The picture behind the input; None if the input is not known to be one.
        role: What the other model is asked for.
        interfaces: Tells what a helper's version takes and gives.
        ask: `[ask]` of device.toml.
    """

    def __init__(
        self,
        own: ModelInterface,
        picture: PictureAtSize | None,
        role: Role,
        interfaces: HelperInterfaces,
        ask: AskConfig,
    ) -> None:
        self._own = own
        self._picture = picture
        self.role = role
        self._interfaces = interfaces
        self._deadline_ms = ask.deadline_ms
        self._experts = ask.experts
        self._adds_noise = ask.privacy is not None
        self.asked: ModelInterface | None = None
        """The interface of the version that was asked last, and so of the one that has answered."""

    async def for_helper(self, job: InferenceJob, worker: RemoteWorker) -> InferenceJob:
        """See `JobAdapter.for_helper`."""
        other = await self._interfaces.of(worker, job.due_s)
        if other is None:
            raise ModelMismatchError(
                f"{worker.device} runs version {worker.offer.version}, which is not the published one, and does not "
                "describe it; publish that version again, or upgrade flockmq there"
            )
        is_slow = worker.has_missed or worker.overhead_ms > self._deadline_ms / 2
        quality = SLOW_LINK_QUALITY if is_slow else QUALITY
        takes_jpeg = worker.offer.jpeg and not self._adds_noise
        adapted = await self._adapt(job, other, quality if takes_jpeg else None)
        if self._adds_noise and adapted.packed.form.dtype == "float32":
            raise ModelMismatchError(
                "its input would travel as float32, and [ask.privacy] needs 8-bit values"
            )
        return adapted

    async def for_this_device(
        self, job: InferenceJob, running: ModelInterface | None
    ) -> InferenceJob:
        """See `JobAdapter.for_this_device`."""
        if running is None:
            raise ModelMismatchError(NOT_SHARED)
        return await self._adapt(job, running, None)

    async def _adapt(
        self, job: InferenceJob, other: ModelInterface, quality: int | None
    ) -> InferenceJob:
        """Return the job for a version, with the picture as JPEG if it has a `quality`. Raises ModelMismatchError."""
        if self.role == "gate":
            mismatch = describe_gate_mismatch(other, self._experts)
        else:
            mismatch = describe_output_mismatch(self._own, other, is_teacher=self.role == "teacher")
        if mismatch:
            raise ModelMismatchError(mismatch)
        self.asked = other
        job = job._replace(version=other.version, output_shape=other.output.shape)
        mismatch = describe_input_mismatch(self._own, other, is_picture=self._picture is not None)
        if quality is None and not mismatch:
            return job
        if self._picture is not None and other.layout is not None:
            try:
                return await asyncio.to_thread(self._with_picture, job, other, quality)
            except InputRefused as refused:
                mismatch = refused.reason
        elif mismatch and self._picture is not None:
            mismatch += "; if its input is an image, pack it with --mean and --deviation"
        if mismatch:
            raise ModelMismatchError(mismatch)
        return job

    def _with_picture(
        self, job: InferenceJob, other: ModelInterface, quality: int | None
    ) -> InferenceJob:
        """Return the job with the picture at the other model's size. Raises InputRefused."""
        layout = other.layout
        assert self._picture is not None
        assert layout is not None
        picture = self._picture((layout.height, layout.width))
        if quality is None or not load_codec():
            return job._replace(packed=other.tensor_of(picture))
        form = WireTensorInfo(picture.shape, "uint8")
        return job._replace(packed=PackedTensor(form, encode_jpeg(picture, quality)), is_jpeg=True)
