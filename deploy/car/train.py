"""Trains a car's pilot on an exported drive: `python train.py drive.npz drive-1.onnx`.

It needs `pip install torch onnx onnxscript`. The pilot's input `image` takes RGB pixels from 0 to 255, and the pilot
scales them itself. Its output `command` holds steering and throttle.
"""

import argparse
import logging
import sys
import warnings

import numpy as np
import torch
from torch import nn

STEPS = 2000  # raise this as long as the score on another recording improves
BATCH = 32
LEARNING_RATE = 0.002


class Pilot(nn.Module):
    """A small convolutional network. It never steers further or drives faster than the recorded commands."""

    def __init__(self, commands: torch.Tensor) -> None:
        super().__init__()
        self.low, self.high = commands.amin(0), commands.amax(0)
        self.layers = nn.Sequential()
        for channels in 16, 24, 32, 48:
            convolution = nn.LazyConv2d(channels, kernel_size=3, stride=2, padding=1)
            self.layers.extend([convolution, nn.LazyBatchNorm2d(), nn.ReLU()])
        self.layers.extend([nn.Flatten(), nn.LazyLinear(64), nn.ReLU(), nn.Linear(64, 2)])

    def forward(self, image: torch.Tensor) -> torch.Tensor:
        """Return the commands for uint8 images of the shape (count, height, width, 3)."""
        command = self.layers(image.permute(0, 3, 1, 2).float() / 255)
        return command if self.training else command.clamp(self.low, self.high)


def load(path: str) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the images and the commands of an export."""
    with np.load(path) as drive:
        if not {"inputs/image", "labels/command"} <= set(drive):
            sys.exit(f"{path} needs inputs/image and labels/command, but has {', '.join(drive)}")
        images, commands = drive["inputs/image"], drive["labels/command"]
    if images.dtype != np.uint8 or images.shape[3:] != (3,):
        sys.exit(
            "the images must be unscaled RGB; export them with --size, and without --mean or --deviation"
        )
    if commands.shape[1:] != (2,) or not commands[:, 1].any():
        sys.exit("each command must hold steering and throttle, and the car must have moved")
    return torch.from_numpy(images), torch.from_numpy(commands)


def train(images: torch.Tensor, commands: torch.Tensor) -> Pilot:
    """Return a pilot that imitates the commands."""
    moving = commands[:, 1].nonzero().flatten()  # frames of a parked car would teach it to park
    print(f"training on the {len(moving)} of {len(images)} frames in which the car moves")
    pilot = Pilot(commands)
    pilot(images[:2])  # gives the lazy layers their sizes
    optimiser = torch.optim.AdamW(pilot.parameters())
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimiser, LEARNING_RATE, total_steps=STEPS)
    for step in range(1, STEPS + 1):
        rows = moving[torch.randint(len(moving), (BATCH,))]
        error = (pilot(images[rows]) - commands[rows]).abs().mean()
        optimiser.zero_grad()
        error.backward()
        optimiser.step()
        schedule.step()
        if step % 200 == 0:
            print(f"step {step} of {STEPS}: mean error {error.item():.3f}", flush=True)
    return pilot.eval()


def main() -> None:
    """Train a pilot, and save it as one ONNX file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("export", help="the file that `flockmq model try --out` has written")
    parser.add_argument("pilot", help="the file to create, such as drive-1.onnx")
    arguments = parser.parse_args()
    logging.getLogger("torch.onnx").setLevel(logging.ERROR)  # it lists packages that are not needed
    warnings.simplefilter("ignore", FutureWarning)
    torch.manual_seed(1)
    images, commands = load(arguments.export)
    torch.onnx.export(
        train(images, commands),
        (images[:1],),
        arguments.pilot,
        input_names=["image"],
        output_names=["command"],
        external_data=False,  # devices get only this file, so it must hold the weights
        verbose=False,
    )
    print(f"saved {arguments.pilot}")


if __name__ == "__main__":
    main()
