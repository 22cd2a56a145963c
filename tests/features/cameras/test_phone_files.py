"""A phone's photos and films, which play as a viewer shows them."""

import contextlib
import struct

import numpy as np
import pytest

from flockmq.features.cameras.capture.libraries import opener_for
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.source import SourceKind, source_of

cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

UPRIGHT = np.uint8([[0, 50, 100], [150, 200, 250]])
STORED = {
    1: UPRIGHT, 2: UPRIGHT[:, ::-1], 3: UPRIGHT[::-1, ::-1], 4: UPRIGHT[::-1],
    5: UPRIGHT.T, 6: np.rot90(UPRIGHT), 7: UPRIGHT[::-1, ::-1].T, 8: np.rot90(UPRIGHT, -1),
}  # fmt: skip
"""By EXIF orientation: how a camera stores that picture."""


def enlarged(levels, times=16):
    return levels.repeat(times, 0).repeat(times, 1)[..., None].repeat(3, 2)


def jpeg(levels, *segments, times=16):
    data = cv2.imencode(".jpg", enlarged(levels, times))[1].tobytes()
    added = (marker + struct.pack(">H", len(body) + 2) + body for marker, body in segments)
    return data[:2] + b"".join(added) + data[2:]


def exif(orientation):
    tags = struct.pack(">IHHHIHHI", 8, 1, 0x112, 3, 1, orientation, 0, 0)
    return b"\xff\xe1", b"Exif\0\0MM\0*" + tags


def write_film(path, *frames):
    size = enlarged(frames[0]).shape[1::-1]
    writer = cv2.VideoWriter(str(path), cv2.VideoWriter.fourcc(*"mp4v"), 10, size)
    for levels in frames:
        writer.write(enlarged(levels))
    writer.release()


def opened(path):
    return contextlib.closing(opener_for(SourceKind.FILE)(source_of(str(path)), 48, 32))


def shows(source, levels):
    assert source.grab()
    return np.abs(source.picture()[8::16, 8::16, 1] - levels.astype(int)).max() < 12


@pytest.mark.parametrize("orientation", STORED)
def test_photo_is_turned_as_its_exif_says(tmp_path, orientation):
    (tmp_path / "r1.jpg").write_bytes(jpeg(STORED[orientation], exif(orientation)))
    with opened(tmp_path / "r1.jpg") as source:
        assert shows(source, UPRIGHT) and source.aspect == 1.5


@pytest.mark.slow
def test_photo_of_twelve_megapixels_with_a_gain_map_plays_under_any_name(tmp_path):
    photo = jpeg(STORED[6], exif(6), (b"\xff\xe2", b"MPF\0"), times=1424)
    (tmp_path / "r1.mp4").write_bytes(photo + jpeg(0 * UPRIGHT))
    with opened(tmp_path / "r1.mp4") as source:
        assert shows(source, UPRIGHT) and shows(source, UPRIGHT)


def test_jpegs_in_a_row_are_a_film(tmp_path):
    (tmp_path / "r1.mjpeg").write_bytes(jpeg(UPRIGHT) + jpeg(STORED[3]))
    with opened(tmp_path / "r1.mjpeg") as source:
        assert shows(source, UPRIGHT) and shows(source, STORED[3])


def test_film_is_turned_as_its_track_says(tmp_path):
    path = tmp_path / "r1.mp4"
    write_film(path, STORED[6])
    unturned, turned = (
        struct.pack(">9i", a << 16, b << 16, 0, -b << 16, a << 16, 0, 0, 0, 1 << 30)
        for a, b in ((1, 0), (0, 1))
    )
    before, _, after = path.read_bytes().rpartition(unturned)
    path.write_bytes(before + turned + after)
    with opened(path) as source:
        assert shows(source, UPRIGHT) and source.aspect == 1.5


def test_file_repeats_without_being_opened_anew_until_it_is_replaced(tmp_path):
    write_film(tmp_path / "r1.mp4", UPRIGHT, STORED[3])
    (tmp_path / "r1.jpg").write_bytes(jpeg(UPRIGHT))
    for name, frames in (("r1.mp4", [UPRIGHT, STORED[3]]), ("r1.jpg", [UPRIGHT])):
        with opened(tmp_path / name) as source:
            assert all(shows(source, levels) for levels in 3 * frames)
            (tmp_path / "new").write_bytes(jpeg(STORED[3]))
            (tmp_path / "new").replace(tmp_path / name)
            assert not source.grab()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\0\0\0\x18ftypheic" + bytes(100), "HEIC photo"),
        (b"\xff\xd8\xff\xe0", "damaged photo"),
        (b"\x89PNG" + bytes(12) + struct.pack(">II", 10_000, 10_000), "100000000 pixels"),
    ],
)
def test_photo_that_cannot_be_played_is_explained(tmp_path, data, reason):
    (tmp_path / "r1.jpg").write_bytes(data)
    with pytest.raises(SourceLost, match=reason):
        opened(tmp_path / "r1.jpg")
