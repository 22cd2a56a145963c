"""A device's report of its settings on SETTINGS_TOPIC, which the operator's commands read."""

from __future__ import annotations

import msgspec

from flockmq_agent.core.signed_documents.history import PastVersion  # noqa: TC001 - msgspec reads the annotations


class KnownSetting(msgspec.Struct, frozen=True):
    """A setting, as a device reports it."""

    value: msgspec.Raw
    history: list[PastVersion]
    """The setting's past versions, newest last."""
    counter: int = 0
    """The counter of the current value; 0 if there is no value."""
    values: dict[str, msgspec.Raw] = {}
    """By digest: the whole values of the versions that `history` shortens, as far as the device still has them."""
    unconfirmed: PastVersion | None = None
    """The current version, if its operator is revoked and it awaits another's confirmation."""

    def whole_value(self, version: PastVersion) -> msgspec.Raw | None:
        """Return the value of a version in the history; None if only its beginning is known."""
        if version.is_shortened:
            return self.values.get(version.sha256)
        return msgspec.Raw(version.version.encode())
