"""Keeps a camera's known views in the state folder, so that one which was turned while it was off is noticed.

The file has coarse edges and 192 mean colours, without masks and detected objects, and no picture. Release 0.6.0 stored
each tile's detail in place of its colours, which are then learnt from the next frames.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.sight.known_view import KnownView, View
from flockmq.features.cameras.sight.thumbnail import CELLS, TILES
from flockmq_broker.api.runtime import StoredValue

if TYPE_CHECKING:
    from pathlib import Path

CHECK_S: Final = 1.0
"""How soon a new calibration's view is written, or a failed write is repeated."""
REFRESH_S: Final = 900.0
"""How often the usual view is written: 27 KB for each calibration, which spares SD cards."""

_StoredView = tuple[bytes, bytes]
_Stored = dict[str, tuple[_StoredView, _StoredView]]


class ViewFile:
    """The file of one camera, which is read at once.

    Args:
        path: The file, which need not exist.
    """

    def __init__(self, path: Path) -> None:
        consequence = "check that the camera was not turned"
        self._file = StoredValue(path, _Stored, {}, consequence, is_binary=True)
        self.views: dict[str, KnownView] = {}
        """By calibration."""
        try:
            for key, (first, usual) in self._file.stored.items():
                self.views[key] = KnownView(_decoded(first), _decoded(usual))
        except ValueError as error:
            self._file.reject(str(error))

    async def run(self) -> None:
        """Write changes until cancelled."""
        while True:
            for _ in range(round(REFRESH_S / CHECK_S)):
                await asyncio.sleep(CHECK_S)
                if self.views.keys() != self._file.stored.keys():
                    break
            await self.write()

    async def write(self) -> None:
        """Write the views, if there are any."""
        stored: _Stored = {
            key: (_encoded(view.first), _encoded(view.usual)) for key, view in self.views.items()
        }
        if stored:
            await self._file.save(stored)


def _encoded(view: View) -> _StoredView:
    return view.edges.astype("<f2").tobytes(), view.colours.astype("<f2").tobytes()


def _decoded(stored: _StoredView) -> View:
    edges, colours = (np.frombuffer(encoded, "<f2").astype(np.float32) for encoded in stored)
    if colours.size == math.prod(TILES):  # release 0.6.0
        colours = np.full((3, *TILES), np.nan, np.float32)
    return View(edges.reshape(2, *CELLS), colours.reshape(3, *TILES))
