"""`flockmq status --world`: shows what a device knows of devices, agents, obstacles, models, counts, sets and tables.

Reads the topic `local/flockmq/world`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

import msgspec
from rich.table import Table

from flockmq.cli.commands.status.objects import render_objects
from flockmq.cli.commands.status.world_fields import WorldView
from flockmq.cli.connection.connect import WAIT_S, decoded, first_payload
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import hour_text, print_line
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.local_topics import WORLD_TOPIC
from flockmq_agent.contract.payloads.alert import cause_words
from flockmq_agent.core.interfaces.sensor import silent_sensors
from flockmq_agent.core.optional_names.junctions import summarise_junction
from flockmq_agent.world.kinds.registry import NAMED_KINDS

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq.cli.connection.connect import Target


VALUES_CHARACTERS_MAX: Final = 200
"""Maximum characters shown of a reading or result; `--json` shows everything."""


async def world(target: Target, *, as_json: bool) -> None:
    """Print a device's world.

    Raises:
        NoDevice: No broker answers, or it does not belong to a flockmq device.
    """
    payload = await first_payload(target, [WORLD_TOPIC], WAIT_S)
    if payload is None:
        raise NoDevice(
            f"the broker on {target} has published nothing on {WORLD_TOPIC} within {WAIT_S:.0f} s; choose a device "
            "started by `flockmq run` with --host and --port, and update it if it is older than this program"
        )
    if as_json:
        print_line(payload.decode())
        return
    render(read_world(target, payload), console_for_tables())


def read_world(target: Target, payload: bytes) -> WorldView:
    """Decode a device's world.

    Raises:
        NoDevice: The payload is invalid.
    """
    problem = f"{WORLD_TOPIC} on {target} is not a device's world: {{}}; does another program publish there?"
    fields: list[Any] = [(field, dict[str, Any], {}) for field in _further_kinds().values()]
    view_type = msgspec.defstruct("WorldView", fields, bases=(WorldView,))
    return cast("WorldView", decoded(payload, view_type, problem))


def _further_kinds() -> dict[str, str]:
    """Return the field of each kind of shared state that `render` prints as JSON, for lack of a format of its own."""
    formatted = WorldView.__struct_fields__
    return {name: kind.field for name, kind in NAMED_KINDS.items() if kind.field not in formatted}


def render(view: WorldView, console: Console) -> None:
    """Print a device's world as text and tables."""
    console.print(f"world of [bold]{escaped(view.device)}[/bold], site {escaped(view.site)}")
    devices = Table("device", "", "cpu", "memory", "models", box=None, pad_edge=False)
    for name, device in view.devices.items():
        down_state = escaped(device.state) or "lost"
        state = "[green]up[/green]" if device.alive else f"[red]{down_state}[/red]"
        running = (
            f"{model} {status.running or status.state}" for model, status in device.models.items()
        )
        devices.add_row(
            escaped(name),
            state,
            _number(device.resources.cpu_percent, " %"),
            _number(device.resources.rss_mb, " MB"),
            escaped(", ".join(running)),
        )
    console.print(devices)
    for name, device in view.devices.items():
        sensors = device.resources.sensors if device.alive else {}
        for sensor in silent_sensors(sensors):
            console.print(f"[red]{escaped(sensor)} of {escaped(name)} is silent[/red]")
    for agent, state in view.agents.items():
        colour = "green" if state == "up" else "red"
        console.print(f"agent {escaped(agent)}: [{colour}]{escaped(state)}[/{colour}]")
    _render_values(view, console)
    render_objects(view, console)
    for alert in view.alerts:
        if alert.state == "on":
            about = f"{alert.device}/{alert.typed_name or alert.name} {cause_words(alert.value, alert.limit)}"
            console.print(f"[red]alert {escaped(alert.rule)}:[/red] {escaped(about)}")
    for name, count in view.counts.items():
        if count:
            console.print(f"{escaped(name)}, total: {count}")
    for hourly in view.hourly:
        about = f"{hourly.name} of {hourly.device}: {hourly.count} ± {hourly.noise:.0f}"
        console.print(f"hourly {escaped(about)} from {hour_text(hourly.from_ms)}")
    for name, tasks in view.tasks.items():
        if tasks:
            console.print(f"set {escaped(name)}: {escaped(', '.join(tasks))}")
    for name, table in view.tables.items():
        console.print(f"table {escaped(name)}: {table.size:,} record{'s' * (table.size != 1)}")
        for key, record in table.first.items():
            console.print(f"  {escaped(key)}: {escaped(_as_text(record))}")
        if more := table.size - len(table.first):
            topics = f"flock/v1/{view.site}/table/{name}/+"
            console.print(f"  {more:,} more on {escaped(topics)}")
    for kind, field in (_further_kinds() | {"setting": "settings", "retained": "retained"}).items():
        for name, value in getattr(view, field, {}).items():
            console.print(f"{kind} {escaped(name)}: {escaped(_as_text(value))}")


def _render_values(view: WorldView, console: Console) -> None:
    """Print the sensor readings and the inference results."""
    readings = Table("reading", "of", "age", "values", box=None, pad_edge=False)
    results = Table("result", "of", "age", "values", box=None, pad_edge=False)

    def add(table: Table, about: str, device: str, age_ms: float, values: object) -> None:
        text = _as_text(values)
        table.add_row(escaped(about), escaped(device), _number(age_ms / 1000, " s"), escaped(text))

    for name, device in view.devices.items():
        for about, reading in device.measurements.items():
            add(
                readings,
                device.reading_names.get(about, about),
                name,
                reading.age_ms,
                reading.values,
            )
        for about, entry in device.readings.items():
            add(
                readings,
                device.reading_names.get(about, about),
                name,
                _age_ms(entry),
                summarise_junction(entry),
            )
        for model, result in device.inferences.items():
            values = result.outputs if len(result.outputs) > 1 else result.forecast
            add(results, f"{model} {result.version}", name, result.age_ms, values)
    for table in (readings, results):
        if table.row_count:
            console.print(table)


def _as_text(value: object) -> str:
    return msgspec.json.encode(value).decode()[:VALUES_CHARACTERS_MAX]


def _age_ms(reading: dict[str, Any]) -> float:
    age_ms = reading.get("age_ms")
    return age_ms if isinstance(age_ms, int | float) else 0.0


def _number(value: float | None, unit: str) -> str:
    return "" if value is None else f"{value:.0f}{unit}"
