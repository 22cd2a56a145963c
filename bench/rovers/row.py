"""Names the rows of `rovers`."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from bench.common.processes import BenchFailed

__all__ = ["HUBS", "Row"]

SIZES: Final = range(3, 101)
HUBS: Final = 2


class Row(NamedTuple):
    """What a row measures."""

    system: str
    size: int
    has_hubs: bool

    @classmethod
    def parse(cls, name: str) -> Row:
        """Return the row of a name. Raises BenchFailed."""
        found = re.fullmatch(r"(flockmq|virtual|mosquitto|zenoh|limit)-(\d+)(-hubs)?", name)
        if (
            not found
            or int(found[2]) not in SIZES
            or (found[3] and found[1] not in {"flockmq", "virtual"})
        ):
            raise BenchFailed(
                f"there is no row {name}; name flockmq, virtual, mosquitto, zenoh or limit with {SIZES[0]} to "
                f"{SIZES[-1]} rovers, such as zenoh-10. The first two may have hubs, as in virtual-20-hubs"
            )
        return cls(found[1], int(found[2]), bool(found[3]))

    def topology(self, rover: int) -> dict[str, bool]:
        """Return the `[topology]` of a rover. All rovers have a radio, but hubs say that they have none."""
        return {"wireless": rover >= HUBS} if self.has_hubs else {}
