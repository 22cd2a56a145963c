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


class TransferError(Exception):
    """Base class of errors that stop a fetch."""

    reason: ClassVar[str] = "transfer"


class RetryLaterError(Exception):
    """A step must be retried.

    Args:
        pause_s: Delay before the retry.
    """

    def __init__(self, pause_s: float) -> None:
        super().__init__(pause_s)
        self.pause_s = pause_s


class ContentTooLargeError(TransferError):
    """The content is larger than this device can store."""

    reason = "too-large"


class ContentStoreFullError(TransferError):
    """The protected files leave too little space in the store."""

    reason = "store-full"


class DiskFailed(TransferError):
    """The disk is full, or failed."""

    reason = "disk"


class ContentMissingError(TransferError):
    """The content is not in the store."""

    reason = "missing"


class ContentDamagedError(TransferError):
    """The bytes do not match their digest."""

    reason = "digest"


class DeltaRefusedError(TransferError):
    """A delta cannot be applied."""

    reason = "delta"
