"""Names the rows of `rovers`."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from bench.common.processes import BenchFailed

__all__ = ["RELAYS", "Row"]

SIZES: Final = range(3, 101)
RELAYS: Final = 2


class Row(NamedTuple):
    """What a row measures."""

    system: str
    size: int
    has_relays: bool

    @classmethod
    def parse(cls, name: str) -> Row:
        """Return the row of a name. Raises BenchFailed."""
        found = re.fullmatch(r"(flockmq|virtual|mosquitto|zenoh|limit)-(\d+)(-relays)?", name)
        if (
            not found
            or int(found[2]) not in SIZES
            or (found[3] and found[1] not in {"flockmq", "virtual"})
        ):
            raise BenchFailed(
                f"there is no row {name}; name flockmq, virtual, mosquitto, zenoh or limit with {SIZES[0]} to "
                f"{SIZES[-1]} rovers, such as zenoh-10. The first two may have relays, as in virtual-20-relays"
            )
        return cls(found[1], int(found[2]), bool(found[3]))

    def topology(self, rover: int) -> dict[str, bool]:
        """Return the `[topology]` of a rover. All rovers have a radio, but relays say that they have none."""
        return {"wireless": rover >= RELAYS} if self.has_relays else {}
