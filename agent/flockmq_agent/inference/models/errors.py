"""Errors while a model is stored, fetched or tried. A device survives all of them.

    TransferError
    ├── ContentTooLargeError    larger than this device can store; known before anything is fetched
    ├── ContentStoreFullError   the protected files leave too little space in the store
    ├── DiskFailed              the disk is full, or cannot be read or written
    ├── ContentMissingError     the bytes are not on this device
    ├── ContentDamagedError     the bytes do not match their digest
    └── DeltaRefusedError       a delta is damaged, or belongs to another base

`reason` is the category under which an error is counted and published on `model-status/`; the message is one
human-readable line. `RetryLaterError` is separate: it aborts a step whose problem was already reported, and gives the
delay before a retry.
"""

from __future__ import annotations

from typing import ClassVar

__all__ = [
    "ContentDamaged",
    "ContentMissing",
    "DeltaRefused",
    "DiskFailed",
    "RetryLater",
    "StoreFull",
    "TooLarge",
    "TransferError",
]


class TransferError(Exception):
    """Base class of errors that stop a fetch."""

    reason: ClassVar[str] = "transfer"


class RetryLater(Exception):
    """A step must be retried.

    Args:
        pause_s: Delay before the retry.
    """

    def __init__(self, pause_s: float) -> None:
        super().__init__(pause_s)
        self.pause_s = pause_s


class TooLarge(TransferError):
    """The content is larger than this device can store."""

    reason = "too-large"


class StoreFull(TransferError):
    """The protected files leave too little space in the store."""

    reason = "store-full"


class DiskFailed(TransferError):
    """The disk is full, or failed."""

    reason = "disk"


class ContentMissing(TransferError):
    """The content is not in the store."""

    reason = "missing"


class ContentDamaged(TransferError):
    """The bytes do not match their digest."""

    reason = "digest"


class DeltaRefused(TransferError):
    """A delta cannot be applied."""

    reason = "delta"
