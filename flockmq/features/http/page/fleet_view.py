"""Converts the world to records for the browser, and computes the changes between updates.

A snapshot of the world shares unchanged values with its predecessor, so changes are found by object identity, at ten
values per microsecond. A record is sent only if it differs from the one that the page has.
"""

from __future__ import annotations

from collections import ChainMap
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar

from flockmq.features.http.page import floor_records
from flockmq.features.http.page.caption import read_caption
from flockmq.features.http.page.commands import command_records
from flockmq.features.http.page.limits import LIVE_NS, OBSTACLES_MAX, QUIET_S, SHARED_MAX
from flockmq.features.http.page.results import result_record
from flockmq.features.http.page.shared_state import shared_record
from flockmq_agent.contract.local_topics import MOTORS_CAUSE
from flockmq_agent.core.interfaces.sensor import silent_sensors
from flockmq_agent.world.kinds.registry import NAMED_KINDS
from flockmq_agent.world.summaries.agreement import AgreementCheck

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq.features.http.page.steps import Steps
    from flockmq_agent.contract.messages import Inference, Link, Model, ModelStatus, Resources
    from flockmq_agent.world.snapshot import Heard, Seen, Snapshot

KeyT = TypeVar("KeyT")
ValueT = TypeVar("ValueT")
Changes: TypeAlias = "dict[str, dict[str, Any]]"
"""Changed records, by section and key. None removes a record."""

CLOCK_OFF_MS: Final = 10_000
"""Clock offset above which a device's clock is reported as wrong. Resources messages may be in transit this long."""

_PROCESSORS: Final = {
    "ai_edge_litert": "CPU, LiteRT",
    "tflite_runtime": "CPU, TFLite Runtime",
    "onnxruntime": "CPU, ONNX Runtime",
}


class ViewSection(Generic[KeyT, ValueT]):
    """The page's records for one map of the world.

    Args:
        describe: Returns the page's key and record for an entry of the map.
        records_max: Maximum number of records; further values are left out.
    """

    def __init__(
        self,
        describe: Callable[[KeyT, ValueT], tuple[str, Any]],
        records_max: int | None = None,
    ) -> None:
        self._describe = describe
        self._records_max = records_max
        self._source: Mapping[KeyT, ValueT] = {}
        self.records: dict[str, Any] = {}

    @property
    def left_out(self) -> int:
        """The number of values that have no record because of `records_max`."""
        return len(self._source) - len(self.records)

    def update(self, source: Mapping[KeyT, ValueT]) -> Steps[dict[str, Any]]:
        """Return the records that have changed."""
        before, self._source = self._source, source
        if source is before:
            return {}
        changed: dict[str, Any] = {}
        records = self.records
        for key in before.keys() - source.keys():
            name, _ = self._describe(key, before[key])
            if records.pop(name, None) is not None:
                changed[name] = None
            yield
        # Reconsider values that were left out, once there is capacity again.
        readmits = self._records_max is not None and len(records) < self._records_max < len(before)
        for key, value in source.items():
            if before.get(key) is value and not readmits:
                continue
            name, record = self._describe(key, value)
            previous = records.get(name)
            is_full = previous is None and len(records) == self._records_max
            if previous != record and not is_full:
                records[name] = changed[name] = record
            yield
        return changed


class FleetView:
    """The fleet as records, shared by all open pages of one site.

    Args:
        caption: Returns the payload of the caption above the map, if there is one.
        live_payload: Returns the payload that has just arrived on a topic, if there is one.
    """

    def __init__(
        self,
        caption: Callable[[], bytes | None] = lambda: None,
        live_payload: Callable[[str], bytes | None] = lambda _: None,
    ) -> None:
        self._caption = caption
        self._live_payload = live_payload
        self._states: dict[str, str] = {}
        self._since: dict[str, int] = {}
        """When a lost or stopped device was last heard, in monotonic milliseconds."""
        self._clock_ms = 0.0
        """The offset of the hybrid clock from monotonic time."""
        self._agreement = AgreementCheck()
        self._floors = floor_records.FloorSources()
        self._sections: dict[str, ViewSection[Any, Any]] = {
            "resources": ViewSection(self._resources),
            "links": ViewSection(_link),
            "obstacles": ViewSection(_obstacle, OBSTACLES_MAX),
            "objects": ViewSection(floor_records.object_record),
            "observers": ViewSection(floor_records.observer_record),
            "zones": ViewSection(floor_records.zone_record),
            "halls": ViewSection(floor_records.hall_record),
            "scanned": ViewSection(floor_records.scanned_record),
            "searched": ViewSection(floor_records.searched_record),
            "places": ViewSection(floor_records.place_record),
            "agreement": ViewSection(_unchanged),
            "commands": ViewSection(_unchanged),
            "captions": ViewSection(lambda key, payload: (key, read_caption(payload))),
            "models": ViewSection(_model),
            "running": ViewSection(_running),
            "decisions": ViewSection(_decision),
            "results": ViewSection(result_record),
            "dated": ViewSection(_unchanged),
            "readings": ViewSection(_reading),
        }
        self._shared: dict[str, ViewSection[str, Any]] = {
            name: ViewSection(partial(shared_record, name), SHARED_MAX) for name in NAMED_KINDS
        }
        """By kind of shared state. Each has a limit of its own, but the page gets them as one section."""

    @property
    def left_out(self) -> dict[str, int]:
        """By section: the number of values that are not sent to the page."""
        return {
            "obstacles": self._sections["obstacles"].left_out,
            "objects": self._floors.left_out,
            "shared": sum(section.left_out for section in self._shared.values()),
        }

    def update(self, world: Snapshot, now_ns: int, clock_ms: int) -> Steps[Changes]:
        """Return the records that have changed since the last call.

        Args:
            world: The current snapshot of the world.
            now_ns: Monotonic time.
            clock_ms: The hybrid clock, in milliseconds since 1970.
        """
        self._clock_ms = clock_ms - now_ns / 1e6
        changed = self._update_states(world.states(now_ns))
        changes: Changes = {"states": changed, "since": self._update_since(world, changed)}
        recent = {
            key: inference
            for key, inference in world.inferences.items()
            if now_ns - inference.heard_ns < QUIET_S * 1e9
        }
        sources: dict[str, Mapping[Any, Any]] = {
            "resources": world.resources,
            "links": world.links,
            "obstacles": {
                (sighting.device, sighting.obstacle): sighting for sighting in world.unplaced()
            },
            **(yield from self._floors.update(world)),
            "agreement": self._agreement.update(world, now_ns) if world.device else {},
            "captions": {"demo": caption} if (caption := self._caption()) else {},
            "commands": command_records(world, self._live_payload),
            "models": world.models,
            "running": world.model_status,
            "decisions": recent,
            "results": recent,
            "dated": {
                " ".join(key): heard.heard_ns // 1_000_000
                for key, heard in recent.items()
                if now_ns - heard.heard_ns > LIVE_NS
            },
            "readings": world.all_readings,
        }
        for name, source in sources.items():
            yield
            changes[name] = yield from self._sections[name].update(source)
        for name, kind in NAMED_KINDS.items():
            yield
            values = getattr(world, kind.field)
            if len(values) > SHARED_MAX:  # counters at 0 and empty sets give way
                values = {key: value for key, value in values.items() if value != kind.empty}
            changes.setdefault("shared", {}).update((yield from self._shared[name].update(values)))
        return {name: changed for name, changed in changes.items() if changed}

    def everything(self) -> Changes:
        """Return all records."""
        records = {name: section.records for name, section in self._sections.items()}
        records["shared"] = dict(ChainMap(*(section.records for section in self._shared.values())))
        return {"states": self._states, "since": self._since, **records}

    def _update_states(self, states: dict[str, str]) -> dict[str, str | None]:
        before, self._states = self._states, states
        if states == before:
            return {}
        changed: dict[str, str | None] = dict.fromkeys(before.keys() - states.keys())
        return changed | {name: now for name, now in states.items() if before.get(name) != now}

    def _update_since(
        self, world: Snapshot, states: Mapping[str, str | None]
    ) -> dict[str, int | None]:
        """For each device whose state changed, return since when it has been lost or stopped, or None."""
        since_ms: dict[str, int | None] = {}
        for name, state in states.items():
            peer, status = world.peers.get(name), world.status.get(name)
            self._since.pop(name, None)
            since_ms[name] = None
            if state not in {"lost", "stopped"}:
                continue
            if peer is not None:
                since_ms[name] = self._since[name] = peer.heard_ns // 1_000_000
            elif status is not None:  # lost or stopped before this device started
                since_ms[name] = self._since[name] = status.at_ms - int(self._clock_ms)
        return since_ms

    def _resources(self, device: str, heard: Heard[Resources]) -> tuple[str, Any]:
        resources = heard.message
        record: dict[str, Any] = {
            "cpu": round(resources.cpu_percent),
            "mb": round(resources.rss_mb),
            "lag": round(resources.loop_lag_ms),
            "release": resources.release,
            "runsOn": runs_on(
                resources.runtime, () if resources.other_models else resources.accelerators
            ),
        }
        if resources.temperature_c is not None:
            record["celsius"] = round(resources.temperature_c)
        if resources.battery_percent is not None:
            record["battery"] = round(resources.battery_percent)
        if resources.sensors:
            record["sensors"] = resources.sensors
        if silent := silent_sensors(resources.sensors):
            record["silent"] = silent
        if resources.stop:
            record["stop"] = resources.stop
        if resources.stop_reasons:
            record["reasons"] = list(resources.stop_reasons.values())
        if resources.stop_reasons.keys() == {MOTORS_CAUSE}:
            record["permitted"] = True
        if resources.serves:
            record["serves"] = [offer.name for offer in resources.serves]
        if resources.other_models:
            record["others"] = [
                [model.name, model.helper or runs_on(model.runtime), model.ms]
                for model in resources.other_models
            ]
        ahead_ms = resources.at_ms - self._clock_ms - heard.heard_ns / 1e6
        if abs(ahead_ms) > CLOCK_OFF_MS:
            record["ahead"] = round(ahead_ms / 1000)
        return device, record


def runs_on(runtime: str, accelerators: Iterable[str] = ()) -> str:
    """Return the processor and the library that the name of a runtime stands for, and any other accelerators."""
    on_gpu = runtime.replace("onnxruntime on a GPU", "GPU, ONNX Runtime")
    processor = "Edge TPU" if "edgetpu" in runtime else _PROCESSORS.get(runtime, on_gpu)
    return ", ".join(filter(None, dict.fromkeys((processor, *accelerators))))


def _unchanged(key: str, record: Any) -> tuple[str, Any]:
    return key, record


def _link(key: tuple[str, str], heard: Heard[Link]) -> tuple[str, Any]:
    link = heard.message
    rtt_ms = None if link.rtt_ms is None else round(link.rtt_ms, 2)
    return " ".join(key), [link.state == "up", rtt_ms]


def _obstacle(key: tuple[str, str], seen: Seen) -> tuple[str, Any]:
    event = seen.event
    record = [event.kind, event.approach, round(event.distance_m, 1)]
    if event.x_m is not None and event.y_m is not None:  # relative to the observer, or in no frame
        record += [round(event.x_m, 1), round(event.y_m, 1), event.frame]
    return " ".join(key), record


def _model(name: str, model: Model) -> tuple[str, Any]:
    return name, model.version


def _running(key: tuple[str, str], status: ModelStatus) -> tuple[str, Any]:
    return " ".join(key), [
        status.state,
        status.version,
        status.running,
        status.reason,
        status.errors,
    ]


def _decision(key: tuple[str, str], heard: Heard[Inference]) -> tuple[str, Any]:
    return " ".join(key), round(heard.message.latency_ms, 1)


def _reading(key: tuple[str, str], heard: Heard[Any]) -> tuple[str, Any]:
    del heard  # the page shows values among the topics
    return " ".join(key), 1
