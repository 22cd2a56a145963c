"""The picture input of one version on a recording, and the form in which an export without a version has it."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from flockmq_agent.contract.errors import RecordingError
from flockmq_agent.core.config.tables.inputs import PicturesInput
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.engine.tensors.image_input import picture_layout
from flockmq_agent.engine.tensors.picture_tensor import picture_as_input
from flockmq_agent.models.declared_inputs import declared_inputs
from flockmq_agent.models.manifest import read_manifest
from flockmq_broker.api.security import ManifestSignatureError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.engine.model_options import PixelScaling
    from flockmq_agent.engine.tensors.image_input import PictureLayout
    from flockmq_agent.inference.local.picture_input import PictureSource
    from flockmq_broker.api.topics import Delivered


class OtherCameraError(RecordingError):
    """A recording's frames were taken with other camera keys. The message lacks the recording's name."""


class PictureForm(NamedTuple):
    """What the user has said about the exported pictures."""

    size: tuple[int, int] | None = None
    """Width and height."""
    pixels: PixelScaling | None = None
    prefers_uint8: bool = False
    """Whether a scaling that changes no pixel counts as none, so that the pictures stay uint8."""

    @property
    def is_given(self) -> bool:
        """Whether the user has chosen a size or a scaling."""
        return bool(self.size or self.pixels)


class RecordedPicture:
    """Fills a picture input from a recording.

    Args:
        source: The input.
        layout: The form that the tried version takes; None for an export.
        form: For an export. If it is empty, the form is that of the version which was published at the first picture.

    Raises:
        ConfigError: The input is invalid, or OpenCV is missing.
    """

    def __init__(
        self, source: PictureSource, layout: PictureLayout | None, form: PictureForm
    ) -> None:
        from flockmq.features.cameras.model_pictures.replay import RecordedPictures  # noqa: PLC0415 - it loads the code for cameras

        self._pictures = RecordedPictures(source)
        self.is_picture, self.has_ceased = self._pictures.is_picture, self._pictures.has_ceased
        self._source, self._layout, self._form = source, layout, form
        self._has_pictures = False
        self._published: TensorInfo | None = None
        self.exported_tensor: TensorInfo | None = None
        """The form of the exported pictures, once it is decided."""
        self.resized_from: tuple[int, int] | None = None
        """The height and the width of a camera's recorded pictures, if the input needs others."""

    def export_as(self, tensor: TensorInfo) -> None:
        """Export pictures in the form that those of an earlier recording have."""
        self.exported_tensor, self._layout = tensor, picture_layout(tensor)

    def hear_version(self, topic: str, payload: bytes) -> None:
        """Note the picture input of a published version."""
        with suppress(ValueError, ManifestSignatureError):  # the devices have refused it, too
            manifest = read_manifest(read_document(None, topic, payload).data)
            inputs = manifest.options.describe_inputs(declared_inputs(manifest))
            self._published = next(filter(picture_layout, inputs), None)

    def check_camera(self, recorded: Mapping[str, Any]) -> None:
        """Raise OtherCameraError if the frames were recorded with other camera keys than the input has."""
        for key, value in self._source.frame_keys.items():
            if recorded.get(key, value) != value:
                was, now = (
                    f"no {key}" if each is None else f"{key} = {json.dumps(each):.80}"
                    for each in (recorded[key], value)
                )
                raise OtherCameraError(
                    f"its frames were recorded with {was}, but {self._source.setting} now has {now}; record it "
                    "again, or use it with a copy of the config file that has the earlier value"
                )

    def take(self, message: Delivered, now_ns: int) -> None:
        """Give the input a picture. Raises InputRefused if it is unusable, and RecordingError if no size is known."""
        self._has_pictures = True
        recorded_size = self._pictures.recorded_size(message)
        if self._layout is None:
            tensor = self._tensor_for_export(recorded_size)
            if self._form.prefers_uint8 and [*map(set, tensor.pixels)] == [{0}, {1}]:
                tensor = tensor._replace(pixels=())
            self.export_as(tensor)
        if self._layout is None:
            raise RecordingError(f"{self._source.setting} needs at least two rows; correct --size")
        self._pictures.take(message, self._layout[:2], now_ns)
        if recorded_size not in {None, self._layout[:2]}:
            self.resized_from = recorded_size

    def exported(self, picture: Array) -> Array:
        """Return a picture as a model of the export's form gets it, without the batch dimension."""
        assert self.exported_tensor is not None, "a picture has come"
        return picture_as_input(picture, self.exported_tensor).squeeze(0)

    def describe_lack(self) -> str:
        """Say that the recording has no pictures, and what to do; empty if it has some."""
        config = self._source.config
        if self._has_pictures:
            return ""
        if isinstance(config, PicturesInput):
            return f"it has no images on {config.pictures}; record at the device that receives them"
        return "it has no frames from the device's camera; record with --pictures"

    def describe_export(self) -> str:
        """Describe the exported pictures."""
        assert self.exported_tensor is not None, "a picture has come"
        values = "pixels from 0 to 255"
        if self.exported_tensor.pixels:
            mean, deviation = (
                ",".join(map("{:g}".format, each)) for each in self.exported_tensor.pixels
            )
            values = f"(pixel - {mean}) / {deviation}"
        if self.exported_tensor.is_bgr:
            values += ", in BGR order"
        return (
            f"{self._source.setting} has the shape {self.exported_tensor.shape[1:]}, and {values}"
        )

    def _tensor_for_export(self, recorded_size: tuple[int, int] | None) -> TensorInfo:
        published, (size, pixels, _) = self._published, self._form
        layout = published and picture_layout(published)
        if published and layout and not self._form.is_given:
            height, width = recorded_size or layout[:2]
            channels = layout.channels
            shape = (
                (channels, height, width) if layout.channels_first else (height, width, channels)
            )
            return TensorInfo(
                (1, *shape), "float32", pixels=published.pixels, is_bgr=published.is_bgr
            )
        sides = size[::-1] if size else recorded_size or (layout and layout[:2])
        if not sides:
            raise RecordingError(
                f"{self._source.setting} is an image, but no version in the recording specifies its size; add "
                "--size WIDTH HEIGHT"
            )
        return TensorInfo((1, *sides, 3), "float32", pixels=pixels or ())
