"""Which picture of an object is the best, and what people see of it."""

import numpy as np

from flockmq_agent.sensors.camera.best_images import CameraImages
from flockmq_agent.sensors.camera.capture.reader import Frame
from flockmq_agent.sensors.camera.detection.detections import Detection
from flockmq_agent.sensors.camera.tracking.tracker import Track

S = 10**9
SMALL, LARGE, CUT = (0.4, 0.4, 0.5, 0.5), (0.3, 0.3, 0.7, 0.7), (0.3, 0.5, 0.9, 1.0)


def see(pictures, second, *boxes, whole=None):
    """Let objects be in certain places in a frame, whose pixels are its second."""
    picture = np.full((10, 10, 3), second, np.uint8)
    frame = Frame(picture, second * S, 2.0, whole)
    tracks = [Track(f"seen-{n}", "cat", box, second * S) for n, box in enumerate(boxes)]
    pictures.see(frame, [Detection("cat", 0.8, box) for box in boxes], tracks)


def test_the_best_picture_of_each_object_is_taken_once():
    pictures = CameraImages("device", ())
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


def test_people_see_the_whole_picture_undistorted_and_masked():
    pictures = CameraImages("device", [((0, 0), (0.5, 0), (0.5, 1), (0, 1))])
    assert pictures.newest() is None
    see(pictures, 5)
    newest = pictures.newest()
    assert newest.shape == (10, 20, 3)
    assert (newest[5, 2].max(), newest[5, 15].min()) == (0, 5)
    see(pictures, 6, whole=np.full((40, 80, 3), 9, np.uint8))
    newest = pictures.newest()
    assert newest.shape == (40, 80, 3)
    assert (newest[5, 2].max(), newest[5, 70].min()) == (0, 9)
