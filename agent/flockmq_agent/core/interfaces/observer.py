"""`Observer`: callbacks through which fault injection and measurement tools, such as `flockmq demo`, watch a device.

The device calls the methods synchronously on its event loop, so they must return quickly.
"""

from collections.abc import Sequence

__all__ = ["Observer"]


class Observer:
    """Callbacks for a device's events; override the ones you need. All times are monotonic nanoseconds."""

    drills: Sequence[str] = ()
    """Names of the fault injections ("drills") that operators may trigger on the device's dashboard."""

    def request_drill(self, drill: str, subject: str) -> None:
        """Called when an operator triggers one of the `drills`. `subject` is the targeted device or model."""

    def obstacle_published(self, key: str, published_ns: int) -> None:
        """Called when an obstacle event is acknowledged.

        Args:
            key: origin/id/version/state.
            published_ns: The time just before the event was published.
        """

    def obstacle_applied(self, origin: str, key: str, applied_ns: int, rebuild: bool) -> None:  # noqa: FBT001 - observers are called by position
        """Called when another device's obstacle event is delivered in order, to the world and to subscribers."""

    def obstacle_previewed(self, origin: str, key: str, applied_ns: int) -> None:
        """Called when the world gets an obstacle's newest event ahead of a backlog, before subscribers do."""

    def decided(self, latency_ns: int) -> None:
        """Called after an inference, with the time from capture to decision."""

    def forecast_judged(self, error: float, persistence_error: float, values: int) -> None:
        """Called when a forecast can be compared with measured values; errors are sums over `values` values."""

    def model_active(self, name: str, version: str, sha256: str) -> None:
        """Called when a model version starts to run."""

    def link_changed(self, peer: str, up: bool, at_ns: int) -> None:  # noqa: FBT001 - observers are called by position
        """Called when a link to a neighbour goes up or down."""
