"""The folder with pictures of objects: what it takes, and what it deletes."""

import os

import pytest

from flockmq.features.cameras.images.limits import AGED_MAX
from flockmq.features.cameras.images.store import ImageStore

DAY_MS = 86_400_000
MB = 1_000_000


def keep(album, at_ms, size=50_000, number="seen-1"):
    album.keep(at_ms, "door", "Traffic light!", number, os.urandom(size))


def test_a_better_picture_replaces_the_first(tmp_path):
    album = ImageStore(tmp_path / "pictures", MB, 7)
    assert album.stored_images() == []
    keep(album, 5)
    keep(album, 5, size=10)
    [kept] = album.stored_images()
    assert (kept.at_ms, kept.sensor, kept.kind) == (5, "door", "traffic-light")
    assert len(album.read(kept.name)) == 10
    assert album.read("../mesh.sqlite") is None
    assert album.read(kept.name.replace("seen-1", "seen-2")) is None


@pytest.mark.slow
def test_the_oldest_go_if_there_is_no_room(tmp_path):
    album = ImageStore(tmp_path / "pictures", MB, 7)
    for at_ms in range(60):
        keep(album, at_ms)
        assert sum(path.stat().st_size for path in (tmp_path / "pictures").iterdir()) <= MB
    assert [kept.at_ms for kept in album.stored_images()] == list(range(59, 41, -1))


def test_expired_images_are_deleted_in_batches(tmp_path):
    """So a clock that is wrong for a moment deletes few."""
    album = ImageStore(tmp_path / "pictures", MB, 7)
    for at_ms in range(15):
        keep(album, at_ms, size=10)
    keep(album, 7 * DAY_MS, size=10)
    album.forget_aged(6 * DAY_MS)
    assert len(album.stored_images()) == 16
    album.forget_aged(8 * DAY_MS)
    assert len(album.stored_images()) == 16 - AGED_MAX
    album.forget_aged(8 * DAY_MS)
    assert [kept.at_ms for kept in album.stored_images()] == [7 * DAY_MS]
