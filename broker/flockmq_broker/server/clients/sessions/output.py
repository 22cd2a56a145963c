"""The interface through which a session uses its client's connection."""

from typing import Protocol

from flockmq_broker.mqtt.reason_codes import UNSPECIFIED_ERROR


class SessionOutput(Protocol):
    """The connection that a session writes to."""

    is_command: bool
    """Whether the client is one of flockmq's own commands."""

    def write_packets(self, packets: list[bytes]) -> None:
        """Write packets."""

    def drop(self, reason: str, code: int = UNSPECIFIED_ERROR) -> None:
        """Close the connection at once; an MQTT 5 client gets the reason code."""

    def close(self, reason: str, code: int | None = None) -> None:
        """Release the session now, and close once everything is sent; an MQTT 5 client gets the reason code."""

    def set_lagging(self, *, lagging: bool) -> None:
        """Record whether the client lags, so that local publishers must wait for it."""

    async def finish(self) -> None:
        """If the client has closed the connection, wait until all data that it sent before is handled."""

    def on_taken_over(self) -> None:
        """Hand the session to a new connection of the same client, and close."""

    @property
    def last_seen_s(self) -> float:
        """The loop time at which the client last sent data."""

    def is_seen_since(self, since_s: float) -> bool:
        """Return whether the client has shown a sign of life since a loop time. If not, start to probe it."""
