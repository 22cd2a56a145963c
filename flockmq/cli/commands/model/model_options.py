"""The options of `flockmq model pack` that say how a model is run, and what the command prints about that."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.model.output_ranges import describe_bounds
from flockmq.models.packing.scores import probe_scores
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.contract.limits import CLASS_CHARACTERS_MAX
from flockmq_agent.core.interfaces.backend import StateKind
from flockmq_agent.engine.model_options import NAMES_BYTES_MAX, Classes, ModelOptions
from flockmq_agent.engine.tensors.image_input import picture_layout
from flockmq_agent.engine.tensors.named_arrays import real_range
from flockmq_agent.engine.tensors.outputs import (
    TOO_LARGE,
    TOO_LARGE_REMEDY,
    published_tensors,
)
from flockmq_agent.engine.tensors.softmax import row_length
from flockmq_agent.models.cases import describe_tensors
from flockmq_agent.models.label_files.reader import read_label_file

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence
    from pathlib import Path

    from flockmq.cli.commands.model.packing_options import FolderUse
    from flockmq_agent.core.interfaces.backend import Backend, TensorInfo
    from flockmq_agent.engine.model_options import ChannelOrder
    from flockmq_agent.models.manifest import Draft

KEEP: Final = "keep"
PIXEL_STEPS_MIN: Final = 4
"""The fewest steps of a quantised input from black to white. A fitting scaling gives over 100, and one that is meant
for values from -1 to 1 gives 2 if the model takes pixels as they are."""


def parse_model_options(
    states: Sequence[str], constants: Sequence[str], mean: str, deviation: str, channels: str = ""
) -> ModelOptions:
    """Parse the values of --state, --constant, --mean, --deviation and --channels. Raises ModelUnusable."""
    fed = [_pair("--state", state, f"OUTPUT=INPUT, or {KEEP}") for state in states if state != KEEP]
    fixed = [_pair("--constant", constant, "INPUT=VALUE") for constant in constants]
    names = [name for _, name in fed] + [name for name, _ in fixed]
    if twice := [name for name in names if names.count(name) > 1]:
        raise ModelUnusable(f"--state and --constant fill the input {twice[0]} twice; remove one")
    pixels = None
    if mean or deviation:
        pixels = _colours("--mean", mean or "0"), _colours("--deviation", deviation or "1")
        if not deviation:
            raise ModelUnusable(
                "--mean is set without --deviation; add the value used in training, such as 255 for values from 0 "
                "to 1, or 1 if the model needs no scaling"
            )
        if max(pixels[1]) < 1 or min(pixels[1]) <= 0:
            raise ModelUnusable(
                "--mean and --deviation refer to pixels from 0 to 255, and the standard deviation must be above 0; "
                "multiply values such as 0.229 by 255"
            )
    return ModelOptions(
        state=StateKind.KEPT if states else StateKind.NONE,
        feedback={name: output for output, name in fed},
        constants={name: _number(f"--constant {name}", value) for name, value in fixed},
        pixels=pixels,
        channels=_channel_order(channels),
    )


def _channel_order(text: str) -> ChannelOrder | None:
    match text.strip().lower():
        case "":
            return None
        case "rgb":
            return "rgb"
        case "bgr":
            return "bgr"
    raise ModelUnusable(f"--channels {text} is not a channel order; write rgb or bgr")


def _pair(option: str, text: str, form: str) -> tuple[str, str]:
    left, _, right = map(str.strip, text.partition("="))
    if not left or not right:
        raise ModelUnusable(f"{option} {text} is incomplete; write {form}")
    return left, right


def _number(option: str, text: str) -> float:
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not math.isfinite(number):
        raise ModelUnusable(f"{option}: {text} is not a number; write one such as 16000 or 127.5")
    return number


def _colours(option: str, text: str) -> tuple[float, ...]:
    words = text.strip("[]()").replace(",", " ").split()
    if len(words) not in {1, 3}:
        raise ModelUnusable(
            f"{option} {text} has {len(words)} numbers; write one such as 127.5, or one for each of three channels"
        )
    return tuple(_number(option, word) for word in words)


def check_channels(options: ModelOptions, inputs: Sequence[TensorInfo]) -> None:
    """Raise ModelUnusable if the options ask for BGR, and none of a model's inputs takes a colour image."""
    layouts = filter(None, map(picture_layout, inputs))
    if options.channels == "bgr" and all(layout.channels == 1 for layout in layouts):
        raise ModelUnusable(
            f"--channels is for colour images of a fixed size, but the model takes {describe_tensors(inputs)}; "
            "add --size, or remove it"
        )


def check_pixels(options: ModelOptions, inputs: Sequence[TensorInfo]) -> None:
    """Raise ModelUnusable if there is a scaling of pixels that suits none of a model's inputs."""
    if options.pixels is None:
        return
    colours = max(map(len, options.pixels))
    pictures = [
        tensor
        for tensor in inputs
        if (layout := picture_layout(tensor)) and colours <= layout.channels
    ]
    if not pictures:
        raise ModelUnusable(
            f"--mean and --deviation are for {'colour ' if colours > 1 else ''}images of a fixed size, but the "
            f"model takes {describe_tensors(inputs)}; add --size, or remove them"
        )
    scaled_range = 255 / min(options.pixels[1])
    if all(scaled_range < PIXEL_STEPS_MIN * tensor.scale for tensor in pictures):
        low, high = real_range(pictures[0])
        raise ModelUnusable(
            f"with this --deviation, black and white become almost the same number, since {pictures[0].name} is "
            f"quantised for values from {low:.3g} to {high:.3g}; a model that scales its pixels itself needs 1"
        )


def read_classes(path: Path, outputs: Sequence[TensorInfo]) -> Classes:
    """Read a classifier's labels, for the first output with as many scores. Raises ModelUnusable, SensorError."""
    names = read_label_file(path, CLASS_CHARACTERS_MAX, NAMES_BYTES_MAX).names
    count = max(names, default=-1) + 1
    counts = list(map(_scores_in, outputs))
    if count and count in counts:
        listed = [names.get(at, f"class-{at}") for at in range(count)]
        return Classes.of(counts.index(count), listed)
    remedy = "give the file that belongs to the model, or --format for a detector"
    if count + 1 in counts:
        remedy = "if its first class is the background, add a first line for that"
    elif count == 2 and 1 in counts:
        remedy = (
            "its one score is the probability of one class, usually the second, so keep only that name; results "
            "then have it as best from a score of 0.5"
        )
    elif count > 1 and count - 1 in counts:
        remedy = "remove a heading or the line for the background, and number the classes from 0"
    raise ModelUnusable(
        f"{path} has {count:,} labels, but no output has that many scores: the model gives "
        f"{describe_tensors(outputs)}; {remedy}"
    )


def _scores_in(tensor: TensorInfo) -> int:
    """Return the length of an output that is one row of numbers, or one for each frame; otherwise 0."""
    is_rows = sum(length > 1 for length in tensor.shape) <= 1 or len(tensor.shape) == 2
    return row_length(tensor.shape) if is_rows and not tensor.is_text else 0


def softmax_position(options: ModelOptions, backend: Backend) -> int:
    """Return the output that --softmax refers to: the one with the classes, or the only one. Raises ModelUnusable."""
    at = options.classes.output if options.classes else 0
    if not options.classes and (len(backend.outputs) > 1 or not _scores_in(backend.output)):
        raise ModelUnusable(
            "--softmax needs one output with a row of scores, but the model gives "
            f"{describe_tensors(backend.outputs)}; add --labels, which selects that output"
        )
    scores = probe_scores(backend, at)
    is_single = row_length(backend.outputs[at].shape) == 1
    if scores is not None and scores.are_probabilities and (scores.sums_to_one or is_single):
        raise ModelUnusable(
            f"the scores in {backend.outputs[at].name} are probabilities already; remove --softmax"
        )
    return at


def _describe_possible_state(backend: Backend, fed_inputs: Collection[str]) -> Iterator[str]:
    """Yield a note for each input after the first that is not fed, and has the shape of one of several outputs."""
    for tensor in backend.inputs[1:] if len(backend.outputs) > 1 else ():
        alike = [
            each.name for each in backend.outputs if each.is_float and each.shape == tensor.shape
        ]
        if tensor.is_float and alike and tensor.name not in fed_inputs:
            values = " or ".join(f"{name}={tensor.name}" for name in alike)
            yield f"note: if {tensor.name} is recurrent state, feed it back by adding {values} to the option `state`"


def describe_model_options(
    draft: Draft, backend: Backend, folder: FolderUse | None = None
) -> Iterator[str]:
    """Yield what an operator must know about a version's inputs, state and results."""
    if order := draft.options.channels:
        yield f"the model gets images as {order.upper()}"
    if draft.detection.format:
        for tensor in published_tensors(backend.outputs)[1]:
            yield (
                f"this model is for cameras, as `detector` in [sensor]; for [model], the output {tensor.name} is too "
                f"large to be published, with {math.prod(tensor.shape):,} values"
            )
        return
    options = draft.options
    for tensor in backend.inputs:
        if tensor.scale:
            low, high = real_range(tensor)
            yield (
                f"{tensor.name} is quantised: give it real numbers from {low:.3g} to {high:.3g}; only an array of "
                f"{tensor.dtype} from a program is used without conversion"
            )
    for tensor in backend.outputs:
        if tensor.is_wide_quantised:
            low, high = real_range(tensor)
            yield (
                f"{tensor.name} is quantised: "
                f"results have real numbers from {low:.3g} to {high:.3g}, not {tensor.dtype}"
            )
    yield from _describe_possible_state(backend, folder.fed_inputs if folder else ())
    if options.state is StateKind.CLEARED:
        yield f"the model's state is cleared before each inference; for a streaming model, add --state {KEEP}"
    if options.state is StateKind.KEPT:
        yield "the model keeps its state between inferences, so devices give it every reading in order"
        if not options.feedback:
            yield "[ask] does not offload it, and a device with [share] keeps the state of one caller at a time"
    if options.joined:
        yield f"stage {draft.stages[-1].name} takes {', '.join(options.joined)} from inputs in [share] of its device"
    if draft.why_not_shared and (folder is None or folder.is_offloaded):
        yield f"note: the whole model cannot be offloaded to other devices: {draft.why_not_shared}"
    outputs = options.describe_outputs(backend.outputs)
    for at, tensor in enumerate(outputs):
        if tensor.softmax:
            yield f"a softmax turns the logits in {tensor.name} into probabilities"
        if tensor.bounds:
            yield describe_bounds(tensor)
        if not tensor.classes:
            continue
        if len(tensor.classes) == 1:
            yield f"results have {tensor.classes[0]} as best from a score of 0.5, and an empty best below that"
        else:
            yield f"results report the best of the {len(tensor.classes):,} classes in {tensor.name}"
        if (scores := probe_scores(backend, at)) is not None and not scores.are_probabilities:
            yield (
                f"warning: the scores in {tensor.name} are not probabilities, since they range from "
                f"{scores.low:.3g} to {scores.high:.3g}; if they are logits, add --softmax, "
                "so that a limit such as above = 0.5 works"
            )
    for tensor in published_tensors(outputs)[1]:
        yield (
            f"the output {tensor.name} is too large to be published: it has {math.prod(tensor.shape):,} values, and "
            f"{TOO_LARGE}; {TOO_LARGE_REMEDY}"
        )
