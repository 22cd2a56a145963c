"""The mappers for sources whose every message is complete: a pose, or a whole scan. `held.py` has the others."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

from flockmq.features.floor_tracker.scans import FROZEN, RepeatedScanError
from flockmq.features.mqtt_sensors.mappings.expression import DeclaredError, decoded
from flockmq_agent.contract.position_keys import PlacementError
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.sensors.floor.repetitions import Repetitions
from flockmq_agent.sensors.floor.scan_faults import UNREADABLE
from flockmq_agent.world.floor.own_pose import POSE_LIFETIME_NS

if TYPE_CHECKING:
    from flockmq.features.mqtt_sensors.mappings.expression import Expression
    from flockmq.features.mqtt_sensors.mappings.results import ResultReader

POSE_READING: Final = "pose"
"""The name of a pose's reading, after the sensor's name."""
QUOTED_BYTES: Final = 200
"""How much of a payload a problem quotes: about two lines of the log."""


def with_message(problem: object, topic: str, payload: bytes) -> str:
    """Return a problem, followed by the message that has caused it."""
    return f"{problem} (message on {topic}: {payload[:QUOTED_BYTES].decode(errors='replace')})"


def unplaced_by(error: PlacementError) -> tuple[str, ...]:
    """Return the unplaced detections of a message that cannot be mapped. It may have any, unless jq says otherwise."""
    return () if isinstance(error, DeclaredError) else (UNREADABLE,)


class Mapper(ABC):
    """Makes observations of the messages of one source. Times are monotonic.

    Attributes:
        problem: Why the newest observation is incomplete; empty if nothing has failed.
        period_ns: The longest time between two messages of a working source.
    """

    def __init__(self, expression: Expression, reader: ResultReader) -> None:
        self._expression, self._reader = expression, reader
        self._newest: Observation | None = None
        self.problem = ""
        self.period_ns = POSE_LIFETIME_NS

    @abstractmethod
    def take(self, topic: str, payload: bytes, at_ns: int) -> None:
        """Take a message that was published at a known time."""

    def take_old(self, topic: str, payload: bytes, now_ns: int) -> None:  # noqa: B027 - most mappers have no use for it
        """Take a retained value of unknown age, or the empty payload that deletes one."""

    def end(self, problem: str, at_ns: int) -> None:
        """Withdraw what the source has said."""
        self._newest, self.problem = self._blind_scan(at_ns), problem

    def observation(self, now_ns: int) -> Observation | None:  # noqa: ARG002 - held scans age
        """Return what is to be published now, if anything. Of several new observations, only the newest counts."""
        newest, self._newest = self._newest, None
        return newest

    def _blind_scan(self, at_ns: int, unplaced: tuple[str, ...] = ()) -> Observation:
        """Return the observation that ends the observer's coverage. Its objects become lost objects."""
        return Observation(
            at_ns, None, floor=self._reader.view._replace(is_whole=False, unplaced=unplaced)
        )


class PoseMapper(Mapper):
    """Maps each message to the reading that `pose` in `[floor]` names."""

    def take(self, topic: str, payload: bytes, at_ns: int) -> None:
        """Take a pose."""
        result = None
        try:
            if (result := self._expression.one(topic, decoded(payload))) is not None:
                fields = self._reader.pose(result, at_ns)
                self._newest, self.problem = Observation(at_ns, fields, name=POSE_READING), ""
        except PlacementError as error:
            self.end(str(error), at_ns, self._reader.other_frame(result))
            self.problem = with_message(error, topic, payload)

    def end(self, problem: str, at_ns: int, frame: str = "") -> None:
        """End the pose at once. `frame` is that for which the vehicle has left this floor."""
        fields = {"valid": False, "reason": problem} | ({"frame": frame} if frame else {})
        self._newest, self.problem = Observation(at_ns, fields, name=POSE_READING), problem


class ScanMapper(Mapper):
    """Maps each message to a whole scan."""

    def __init__(self, expression: Expression, reader: ResultReader) -> None:
        super().__init__(expression, reader)
        self._repetitions = Repetitions()

    def take(self, topic: str, payload: bytes, at_ns: int) -> None:
        """Take a scan."""
        try:
            if (result := self._expression.one(topic, decoded(payload))) is not None:
                self._newest, problem = self._reader.scan(result, at_ns, self._repetitions)
                self.problem = problem and with_message(problem, topic, payload)
        except RepeatedScanError:
            if self._repetitions.is_frozen:
                self.end(with_message(FROZEN, topic, payload), at_ns)
        except PlacementError as error:
            self._newest = self._blind_scan(at_ns, unplaced_by(error))
            self.problem = with_message(error, topic, payload)
