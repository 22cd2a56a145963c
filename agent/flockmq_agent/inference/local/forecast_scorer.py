"""Scores the forecasts of a device's own model against what its features measure later."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.core.interfaces.features import Judge
from flockmq_agent.core.parts.events import ForecastScoredEvent
from flockmq_agent.inference.local.forecast_errors import VersionErrors
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.inference.local.input_adapter import Trigger
    from flockmq_agent.inference.loop import Decision
    from flockmq_agent.models.rollout.follower import ModelFollower

logger = get_logger(__name__)


class ForecastScorer:
    """Measures forecast errors: overall for the device's telemetry, and per version for rollouts."""

    def __init__(
        self,
        device: str,
        horizon_s: float,
        follower: ModelFollower,
        emit: Callable[[object], None],
        *,
        by_name: bool,
    ) -> None:
        self._device = device
        self._emit = emit
        self._judge = Judge(horizon_s)
        self.versions = VersionErrors(horizon_s, by_name=by_name, follower=follower)
        follower.report_errors(self.versions.means)
        self.problem = ""
        """Why a forecast could not be scored; empty if all could."""

    def score(self, trigger: Trigger) -> None:
        """Compare the forecasts that were made for a trigger's time with the values that were measured then."""
        if trigger.outcome is None:
            return
        score = self._judge.came(trigger.tick_s, trigger.outcome)
        if score is not None:
            self._emit(ForecastScoredEvent(*score))
        self.versions.came(trigger.tick_s, trigger.outcome)

    def add_forecast(self, decision: Decision[Trigger], version: str | None) -> None:
        """Store a forecast so that it can be scored later."""
        made_at_s, now = decision.reading.tick_s, decision.reading.outcome
        if now is None:
            return
        if len(now) != decision.output.size:
            problem = (
                f"outcome() gives {len(now)} values, but the model gives {decision.output.size}"
            )
            if problem != self.problem:
                logger.warning(
                    "%s: %s, so the model's forecast error cannot be measured",
                    self._device,
                    problem,
                )
            self.problem = problem
            return
        forecast = decision.output.ravel().tolist()
        self._judge.forecast(made_at_s, now, forecast)
        if version is not None and decision.provenance is None:
            on_edge_tpu = decision.model.kind.traits.has_own_worker
            self.versions.add_forecast(version, made_at_s, now, forecast, on_edge_tpu=on_edge_tpu)
