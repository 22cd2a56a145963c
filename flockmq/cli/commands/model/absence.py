"""Reads whether a device is absent. This module imports no numpy, so that `swarm stop` starts quickly."""

from flockmq_agent.contract.messages import PayloadInvalid, Status, decode


def absence_in(payload: bytes) -> str:
    """Return `down` or `lost` if a value of `status/{device}` says so; otherwise empty."""
    try:
        status = decode("status", payload)
    except PayloadInvalid:
        return ""
    return status.state if isinstance(status, Status) and status.state != "up" else ""
