"""`flockmq model teach` and `flockmq model labels`: label a device's readings, and list the labels it has learnt."""

from __future__ import annotations

import time
import uuid
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec
from rich.table import Table

from flockmq.cli.connection.connect import connect
from flockmq.cli.connection.os_user import os_user_name
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import count_of, print_json, print_line
from flockmq_agent.contract.errors import NoDevice, NotTaught
from flockmq_agent.contract.local_topics import LABELS_TOPIC, TAUGHT_TOPIC, TEACH_TOPIC
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_broker.api.mqtt import FAILURE
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq.cli.connection.connect import Target

WAIT_S: Final = 10.0
"""Timeout for the answer. A device writes the examples to its disk before it answers."""


async def teach(target: Target, label: str, seconds: float, *, as_json: bool) -> None:
    """Make a device learn its readings of the last `seconds` as examples of a label.

    Raises:
        NotTaught: The device cannot learn the label at present.
        NoDevice: No device answers.
    """
    by = target.login.name if target.login is not None else os_user_name()
    answer = await _ask(target, {"label": label, "seconds": seconds, "by": by})
    if as_json:
        print_json(answer)
    else:
        learnt = count_of(answer["examples"], "example")
        earlier = answer.get("moved_from")
        moved = (
            f", which no longer count as {earlier!r}, since there was no new reading"
            if earlier
            else ""
        )
        print_line(f"{answer['label']}: learnt from {learnt} of the last {seconds:g} s{moved}")


async def forget(target: Target, label: str, *, as_json: bool) -> None:
    """Make a device delete its examples of a label. Raises the same errors as `teach`."""
    answer = await _ask(target, {"label": label, "forget": True})
    if as_json:
        print_json(answer)
    else:
        print_line(f"{answer['label']}: {count_of(answer['examples'], 'example')} forgotten")


async def labels(target: Target, *, as_json: bool) -> None:
    """Print which labels a device knows, and who taught them. Raises NoDevice."""
    report: dict[str, Any] | None = None
    async with connect(target) as client:
        await client.subscribe(LABELS_TOPIC)
        with suppress(TimeoutError), waiting(f"waiting for {target}"):
            async with time_limit(WAIT_S):
                async for message in client.messages:
                    report = msgspec.json.decode(message.payload)
                    break
    if report is None or "labels" not in report:
        raise NoDevice(f"{target} learns no labels; add [learn] to its device.toml")
    if as_json:
        print_json(report)
    else:
        _render(report, console_for_tables())


def _render(report: dict[str, Any], console: Console) -> None:
    table = Table("label", "taught here by", "examples", "recognised", "other teachers")
    table.box, table.pad_edge = None, False
    for label in report["labels"]:
        lessons: dict[str, None] = {}
        for lesson in label["lessons"]:
            day = time.strftime("%Y-%m-%d", time.localtime(lesson["at_ms"] / 1000))
            lessons[f"{lesson['by'] or 'somebody'} on {day}"] = None
        others = [*(["the model's maker"] if label["maker"] else []), *label["devices"]]
        tested = f"{label['recognised']} of {label['tested']}" if label["tested"] else ""
        table.add_row(
            escaped(label["label"]),
            escaped(", ".join(lessons)),
            str(label["examples"] or ""),
            tested,
            escaped(", ".join(others)),
        )
    version = report["version"]
    if report["labels"]:
        console.print(table)
    else:
        console.print("nobody has taught a label yet; `flockmq model teach NAME` does")
    if report["problem"]:
        named = report["model"] if version is None else f"{report['model']} {version}"
        console.print(f"[yellow]{escaped(named)}: {escaped(report['problem'])}[/yellow]")
    if report["unfit"]:
        console.print(
            f"[yellow]the examples of {escaped(', '.join(report['unfit']))} do not fit this model; "
            "`flockmq model labels --forget NAME` deletes them[/yellow]"
        )
    for device, reason in report["ignored"].items():
        console.print(
            f"[yellow]the lesson of {escaped(device)} is ignored: {escaped(reason)}[/yellow]"
        )


async def _ask(target: Target, request: dict[str, Any]) -> dict[str, Any]:
    """Send a request, and return the answer. Raises NotTaught, NoDevice."""
    request["id"] = uuid.uuid4().hex
    with PendingChange("the request", "check with `flockmq model labels`") as change:
        async with connect(target) as client:
            await client.subscribe(TAUGHT_TOPIC)
            change.is_sent = True
            # Use QoS 0: a device with a full disk acknowledges nothing, but still answers.
            await client.send(TEACH_TOPIC, msgspec.json.encode(request), 0, retained=False)
            with suppress(TimeoutError), waiting(f"waiting for {target}"):
                async with time_limit(WAIT_S):
                    async for message in client.messages:
                        answer: dict[str, Any] = msgspec.json.decode(message.payload)
                        if message.retained or answer.get("id", request["id"]) != request["id"]:
                            continue  # the answer to another client's request
                        if answer["problem"]:
                            raise NotTaught(answer["problem"])
                        return answer
            # Only an acknowledgement tells a refused request from a missing device. This request has no effect.
            with suppress(NoDevice):
                if (
                    await client.send(TEACH_TOPIC, b"{}", 1, retained=False, timeout_s=1.0)
                    >= FAILURE
                ):
                    raise NotTaught(
                        f"the device on {target} lets only operators and its own programs use its labels; use an "
                        "operator's --user or --identity"
                    )
    raise change.unknown(
        f"the broker on {target} does not answer; choose a device started by `flockmq run` with --host and --port"
    )
