"""Lists that are numbered like COCO's, and an SSD of any number of classes."""

import numpy as np

from tests.agent.engine.make_tiny_models import post_process
from tools.tflite_builder import Builder

UNUSED = (11, 25, 28, 29, 44, 65, 67, 68, 70, 82)
KNOWN = {0: "person", 1: "bicycle", 17: "dog", 89: "toothbrush"}
COCO_90 = ["n/a" if at in UNUSED else KNOWN.get(at, f"thing {at}") for at in range(90)]
COCO_80 = [name for name in COCO_90 if name != "n/a"]


def ssd_of(classes):
    build = Builder()
    picture = build.tensor("picture", (1, 64, 64, 3), np.float32)
    scores = np.zeros((1, 1, classes + 1))
    constant = build.tensor("scores", scores.shape, np.float32, data=scores)
    return build.finish([picture], post_process(build, constant))
