"""`flockmq model history`: shows who published which version of a model, from one device's records."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from rich.table import Table

from flockmq.cli.connection.connect import WAIT_S, decoded, first_payload
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.local_topics import VERSIONS_TOPIC
from flockmq_agent.core.signed_documents.history import PastVersion, is_concurrent_with

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq.cli.connection.connect import Target


def history(target: Target, name: str | None, *, as_json: bool) -> None:
    """Print the versions, newest last.

    Raises:
        NoDevice: No broker answers, or the device tracks no model.
    """
    payload = asyncio.run(first_payload(target, [VERSIONS_TOPIC], WAIT_S))
    if payload is None:
        raise NoDevice(f"the device on {target} remembers no versions: it has no [model]")
    if as_json:
        print_line(payload.decode())
        return
    problem = f"{VERSIONS_TOPIC} on {target} is not a device's history: {{}}"
    models = decoded(payload, dict[str, list[PastVersion]], problem)
    print_history(models, name, ("model", "version"))


def print_history(
    histories: Mapping[str, Sequence[PastVersion]], name: str | None, titles: tuple[str, str]
) -> None:
    """Print a table of signed versions and their signers, newest last.

    Args:
        histories: The versions, by name of the model or setting.
        name: Show only this name; None shows all.
        titles: Headings of the name column and the version column.
    """
    title, version = titles
    table = Table(title, "counter", version, "signed by", "at", "", box=None, pad_edge=False)
    for subject, versions in sorted(histories.items()):
        before: PastVersion | None = None
        for past_version in versions if name in {None, subject} else []:
            signed_at = time.strftime("%Y-%m-%d %H:%M", time.localtime(past_version.made_ms / 1000))
            table.add_row(
                escaped(subject),
                str(past_version.counter),
                escaped(_label(past_version, versions)),
                escaped(past_version.operator) or "(unsigned)",
                signed_at,
                escaped(_conflict(before, past_version)),
            )
            before = past_version
    if table.row_count:
        console_for_tables().print(table)
    else:
        print_line(f"this device knows no {version} yet")


def _label(version: PastVersion, versions: Sequence[PastVersion]) -> str:
    """Return a version's name, with the beginning of its file's digest if other bytes have had the same name."""
    files = {other.file for other in versions if other.version == version.version and other.file}
    return (
        f"{version.version} (file {version.file[:8]})"
        if version.file and len(files) > 1
        else version.version
    )


def _conflict(before: PastVersion | None, version: PastVersion) -> str:
    """Return a warning if a version was published without knowledge of its predecessor, as in a network split."""
    if before is None or not is_concurrent_with(version, before):
        return ""
    return f"{version.operator or 'its publisher'} did not know of version {before.version} when publishing"
