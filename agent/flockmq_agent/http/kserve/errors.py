"""Why a request has no answer, for both HTTP and gRPC."""

from __future__ import annotations

from enum import Enum

from flockmq_agent.http.kserve.limits import TEXT_MAX

__all__ = ["InferenceRefused", "Reason"]


class Reason(Enum):
    """Each has the status of HTTP, and the name of gRPC's status code."""

    UNKNOWN = (404, "NOT_FOUND")
    INVALID = (400, "INVALID_ARGUMENT")
    UNAUTHENTICATED = (401, "UNAUTHENTICATED")
    FORBIDDEN = (403, "PERMISSION_DENIED")
    BUSY = (503, "RESOURCE_EXHAUSTED")
    LATE = (504, "DEADLINE_EXCEEDED")
    FAILED = (500, "INTERNAL")
    UNSUPPORTED = (501, "UNIMPLEMENTED")


class InferenceRefused(Exception):
    """A request has no answer. The text is for people."""

    def __init__(self, reason: Reason, text: str) -> None:
        super().__init__(text[:TEXT_MAX])
        self.reason = reason
