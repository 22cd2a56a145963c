"""Errors of the Open Inference Protocol, shared by HTTP and gRPC."""

from __future__ import annotations

from enum import Enum

from flockmq.features.inference_server.limits import TEXT_MAX


class InferenceErrorCode(Enum):
    """Why a request was refused. Each value is the HTTP status and the name of the gRPC status code."""

    UNKNOWN = (404, "NOT_FOUND")
    INVALID = (400, "INVALID_ARGUMENT")
    UNAUTHENTICATED = (401, "UNAUTHENTICATED")
    FORBIDDEN = (403, "PERMISSION_DENIED")
    BUSY = (503, "RESOURCE_EXHAUSTED")
    LATE = (504, "DEADLINE_EXCEEDED")
    FAILED = (500, "INTERNAL")
    UNSUPPORTED = (501, "UNIMPLEMENTED")


class InferenceRefusedError(Exception):
    """A request was refused or has failed. The text is human-readable and is sent to the client."""

    def __init__(self, reason: InferenceErrorCode, text: str) -> None:
        super().__init__(text[:TEXT_MAX])
        self.reason = reason
