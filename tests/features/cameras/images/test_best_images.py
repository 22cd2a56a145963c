"""Which picture of an object is the best, and what people see of it."""

from collections import Counter

import numpy as np
import pytest

from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.tracking.tracker import Track
from flockmq_agent.core.interfaces.images import SeenObject

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from flockmq.features.cameras.best_images import CameraImages

S = 10**9
SMALL, LARGE, CUT = (0.4, 0.4, 0.5, 0.5), (0.3, 0.3, 0.7, 0.7), (0.3, 0.5, 0.9, 1.0)
LEFT_HALF = ((0, 0), (0.5, 0), (0.5, 1), (0, 1))


def images(**options):
    return CameraImages(Options(source=0, pictures="device", **options))


def see(pictures, second, *boxes, whole=None):
    """Let objects be in certain places in a frame, whose pixels are its second."""
    picture = np.full((10, 10, 3), second, np.uint8)
    whole = np.full((10, 20, 3), second, np.uint8) if whole is None else whole
    tracks = [Track(f"seen-{n}", "cat", box, second * S) for n, box in enumerate(boxes)]
    pictures.see(Frame(picture, second * S, 2.0, whole), tracks, Counter({("gate", 1): 3}))


def test_the_best_picture_of_each_object_is_taken_once():
    pictures = images()
    for second, box in enumerate((SMALL, LARGE, SMALL, CUT), 1):
        see(pictures, second, box, SMALL)
    shots, in_sight = pictures.take()
    assert {(shot.id, shot.kind, int(shot.picture[0, 0, 0])) for shot in shots} == {
        ("seen-0", "cat", 2),
        ("seen-1", "cat", 1),
    }
    assert in_sight == {"seen-0", "seen-1"}
    see(pictures, 5, LARGE)
    assert pictures.take() == ([], {"seen-0"})


def test_picture_of_an_object_is_cropped_to_it_and_masked():
    pictures = images(masks=(LEFT_HALF,))
    whole = np.full((400, 800, 3), 9, np.uint8)
    whole[100:300, 400:500] = (0, 0, 255)
    see(pictures, 1, (0.25, 0.5, 0.75, 0.625), whole=whole)
    (shot,), _ = pictures.take()
    assert shot.picture.shape == pytest.approx((260, 160, 3), abs=1)
    assert shot.picture[130, [25, 80, 150]].tolist() == [[0, 0, 0], [255, 0, 0], [9, 9, 9]]


def test_people_see_the_whole_picture_undistorted_and_masked():
    pictures = images(masks=(LEFT_HALF,))
    assert pictures.newest() is None
    see(pictures, 5)
    newest = pictures.newest()[1](100)
    assert newest.shape == (10, 20, 3)
    assert (newest[5, 2].max(), newest[5, 15].min()) == (0, 5)
    whole = np.full((400, 800, 3), 9, np.uint8)
    see(pictures, 6, whole=whole)
    newest = pictures.newest()[1](80)
    assert newest.shape == (40, 80, 3)
    assert (newest[:, :40].max(), newest[:, 41:].min(), whole.min()) == (0, 9, 9)


def test_view_has_the_objects_and_crossings_of_its_frame():
    pictures = images(lines={"gate": ((0, 0), (1, 1))})
    see(pictures, 5, CUT)
    view, _ = pictures.newest()
    assert view.objects == (SeenObject("seen-0", "cat", 1.0, (0.5, 0.3, 1.0, 0.9), lost=False),)
    assert (view.frame, view.crossed) == (5_000, {"gate": (3, 0)})
