"""Names the rows of `rovers`."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from bench.common.processes import BenchFailed

__all__ = ["FAULTS", "RELAYS", "Row"]

SIZES: Final = range(3, 101)
RELAYS: Final = 2
FAULTS: Final = ("death", "split", "return")
_VARIANTS: Final = {
    "flockmq": ("", "relays", "tuned", *FAULTS),
    "virtual": ("", "relays"),
    "mosquitto": ("", "tuned", *FAULTS),
    "bridged": FAULTS,
    "zenoh": ("", "tuned", *FAULTS),
    "limit": ("",),
}
"""By system: what may follow the number of rovers in a row's name."""


class Row(NamedTuple):
    """What a row measures."""

    system: str
    size: int
    variant: str

    @classmethod
    def parse(cls, name: str) -> Row:
        """Return the row of a name. Raises BenchFailed."""
        found = re.fullmatch(r"([a-z]+)-(\d+)(?:-([a-z]+))?", name)
        row = cls(found[1], int(found[2]), found[3] or "") if found else None
        if not row or row.size not in SIZES or row.variant not in _VARIANTS.get(row.system, ()):
            names = (
                f"{system}-N-{variant}".rstrip("-")
                for system, variants in _VARIANTS.items()
                for variant in variants
            )
            raise BenchFailed(
                f"there is no row {name}; with N from {SIZES[0]} to {SIZES[-1]} rovers, there are {', '.join(names)}"
            )
        return row

    def topology(self, rover: int) -> dict[str, bool]:
        """Return the `[topology]` of a rover. All rovers have a radio, but relays say that they have none."""
        return {"wireless": rover >= RELAYS} if self.variant == "relays" else {}
