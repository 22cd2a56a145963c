"""What a session needs of its connection."""

from typing import Protocol

from flockmq_broker.mqtt.reason_codes import UNSPECIFIED_ERROR


class Output(Protocol):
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
        """Note whether the session's queue is over half full."""

    async def finish(self) -> None:
        """If the client has closed the connection, return once everything is handled that it sent before."""

    def on_taken_over(self) -> None:
        """Leave the session to a new connection of the same client, and close."""

    @property
    def heard_s(self) -> float:
        """The time of the loop's clock at which the client has last sent something."""

    def is_heard_since(self, since_s: float) -> bool:
        """Return whether the client has shown since a time of the loop's clock that it is there. If not, probe it."""
