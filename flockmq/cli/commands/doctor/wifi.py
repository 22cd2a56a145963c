"""Checks whether Wi-Fi power saving delays this machine's messages."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.doctor.finding import Finding
from flockmq.cli.commands.doctor.system_programs import output_of

if TYPE_CHECKING:
    from collections.abc import Iterator

INTERFACES: Final = Path("/sys/class/net")


def check_wifi() -> Iterator[Finding]:
    """Check each Wi-Fi interface that is connected."""
    for radio in sorted(INTERFACES.glob("*/phy80211")):
        name = radio.parent.name
        if (radio.parent / "operstate").read_text().strip() != "up":
            continue
        state = output_of("iw", "dev", name, "get", "power_save").rpartition(":")[2].strip()
        if state == "off":
            yield Finding("ok", f"Wi-Fi power saving is off on {name}")
        elif state == "on":
            yield Finding(
                "warn",
                f"Wi-Fi power saving is on for {name}, which can delay messages by seconds",
                f"`sudo iw dev {name} set power_save off` lasts until the next connection; "
                "docs/features/raspberry-pi.md#wi-fi has the permanent setting",
            )
        else:
            yield Finding(
                "warn", f"Wi-Fi power saving on {name} cannot be checked", "apt install iw"
            )
