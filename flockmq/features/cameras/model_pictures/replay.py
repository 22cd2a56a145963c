"""Gives a model's input the pictures of a recording, for `flockmq model try`.

Files on a topic take the same steps as on a device. The pictures of a device's own camera have taken them already.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from flockmq.features.cameras.capture.libraries import opener_for
from flockmq.features.cameras.capture.source import SourceKind
from flockmq.features.cameras.model_pictures.timeout import arrivals_for
from flockmq.features.cameras.motion_gate import MotionGate
from flockmq_agent.contract.errors import ConfigError, SensorError
from flockmq_agent.contract.recording import PICTURE_TOPIC
from flockmq_agent.core.config.tables.inputs import ObjectsInput, PicturesInput
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.picture_files import declared_size
from flockmq_agent.sensors.client_messages import filter_problem
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.inference.local.picture_input import PictureSource
    from flockmq_broker.api.topics import Delivered


class RecordedPictures:
    """The source of one input's pictures. Raises ConfigError if it cannot be used."""

    def __init__(self, source: PictureSource) -> None:
        self._source, config = source, source.config
        topic = config.pictures if isinstance(config, PicturesInput) else PICTURE_TOPIC
        self._is_prepared = not isinstance(config, PicturesInput)
        try:
            if problem := filter_problem(topic):
                raise SensorError(problem)  # noqa: TRY301 - as the device does
            opener_for(SourceKind.FILE)  # OpenCV also decodes the pictures
        except SensorError as error:
            raise ConfigError(f"[model]: {source.setting}: {error}") from None
        self._matches = topic_names.topic_matcher(topic)
        self._gate = MotionGate(0 if self._is_prepared else source.rest_ms * 1_000_000)
        self._arrivals = arrivals_for(config)
        self._patience_ms = 0 if isinstance(config, ObjectsInput) else config.frozen_ms or 0

    def is_picture(self, message: Delivered) -> bool:
        """Return whether a message has a picture for the input."""
        return bool(message.payload and self._matches(message.topic))

    def has_ceased(self, now_ns: int) -> bool:
        """Return whether the next picture is so late that a device would call the camera silent."""
        return now_ns >= self._arrivals.due_ns(self._patience_ms * 1_000_000)

    def recorded_size(self, message: Delivered) -> tuple[int, int] | None:
        """Return the height and the width that the device has given a frame; None for a file on a topic.

        Raises:
            InputRefused: The frame is not a PNG or JPEG file.
        """
        if not self._is_prepared:
            return None
        try:
            width, height = declared_size(message.payload)
        except (ValueError, struct.error):
            raise InputRefused(f"{self._source.setting}: a recorded frame is damaged") from None
        return height, width

    def take(self, message: Delivered, size: tuple[int, int], now_ns: int) -> None:
        """Give the input a message's picture, in a height and a width. Raises InputRefused."""
        from flockmq.features.cameras.model_pictures.decoding import decode_picture  # noqa: PLC0415 - it needs OpenCV

        source = self._source
        crop = None if self._is_prepared else source.config.crop
        try:
            picture = decode_picture(message.payload, size, crop)
        except ValueError as error:
            raise InputRefused(
                f"{source.setting}: the message on {message.topic} {error}"
            ) from None
        source.captured_ns = now_ns
        self._arrivals.note(now_ns)
        if self._gate.is_new(picture, now_ns):
            source.picture = picture
