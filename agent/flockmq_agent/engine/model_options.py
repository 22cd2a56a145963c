"""What a package says about the use of a model, beyond what its file declares: state, classes, softmax, pixels."""

import zlib
from collections.abc import Sequence
from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import CLASS_CHARACTERS_MAX
from flockmq_agent.core.interfaces.backend import NAME_CHARACTERS_MAX, Bounds, StateKind, TensorInfo
from flockmq_agent.engine.limits import TENSORS_MAX

NAMES_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of all class names. BirdNET's 6,522 names take a quarter of that."""
BOUNDS_MAX: Final = 256
"""Maximum number of ranges for the elements of one output. An estimate: a humanoid robot has fewer than 100 joints."""
BOUND_MAX: Final = 1e30
"""Maximum magnitude of a range's minimum and maximum, so that float32 can hold them."""

_Name: TypeAlias = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
_Shape: TypeAlias = Annotated[tuple[Annotated[int, Meta(ge=1)], ...], Meta(max_length=8)]
_Means: TypeAlias = Annotated[tuple[float, ...], Meta(min_length=1, max_length=3)]
_Deviations: TypeAlias = Annotated[
    tuple[Annotated[float, Meta(gt=0)], ...], Meta(min_length=1, max_length=3)
]
_Bound: TypeAlias = Annotated[float, Meta(ge=-BOUND_MAX, le=BOUND_MAX)]
OutputBounds: TypeAlias = Annotated[
    tuple[tuple[_Bound, _Bound], ...], Meta(min_length=1, max_length=BOUNDS_MAX)
]
PixelScaling: TypeAlias = tuple[_Means, _Deviations]
ChannelOrder: TypeAlias = Literal["rgb", "bgr"]


class Classes(msgspec.Struct, frozen=True):
    """The names of a classifier's scores."""

    output: Annotated[int, Meta(ge=0, lt=TENSORS_MAX)]
    """The position of the output with the scores. Its name may differ between the files of a version."""
    packed: bytes
    """One name on each line, compressed with zlib, so that thousands fit into a manifest."""

    def __post_init__(self) -> None:
        """Refuse names that cannot be read or published."""
        try:
            longest = max(map(len, self.names()))
        except zlib.error as error:
            raise ValueError(f"the class names are damaged: {error}") from None
        if longest > CLASS_CHARACTERS_MAX:
            raise ValueError(f"a class name has more than {CLASS_CHARACTERS_MAX} characters")

    @classmethod
    def of(cls, output: int, names: Sequence[str]) -> "Classes":
        """Return the classes of the output at a position."""
        return cls(output, zlib.compress("\n".join(names).encode(), 9))

    def names(self) -> tuple[str, ...]:
        """Return the names, in the order of the scores."""
        text = zlib.decompressobj().decompress(self.packed, NAMES_BYTES_MAX).decode()
        return tuple(text.split("\n"))


class OutputRange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The range to which an output is clipped."""

    output: Annotated[int, Meta(ge=0, lt=TENSORS_MAX)]
    """The position of the output, not counting those that are fed back."""
    bounds: OutputBounds
    """See `TensorInfo.bounds`."""

    def __post_init__(self) -> None:
        """Refuse a range that contains no value."""
        if any(low > high for low, high in self.bounds):
            raise ValueError("the minimum of a range is above its maximum")


class ModelOptions(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """A package's settings for running its model. Unknown fields are refused, so that none is silently ignored."""

    state: StateKind = StateKind.NONE
    """Whether the model's state is kept or cleared between inferences.

    If nothing is declared, as in packages up to release 0.7.0, the file's operators decide.
    """
    feedback: Annotated[dict[_Name, _Name], Meta(max_length=TENSORS_MAX)] = {}
    """Maps an input's name to the output that is fed back into it for the next inference."""
    constants: Annotated[dict[_Name, float], Meta(max_length=TENSORS_MAX)] = {}
    """Maps an input's name to the constant that fills all its elements."""
    shapes: Annotated[dict[_Name, _Shape], Meta(max_length=TENSORS_MAX)] = {}
    """Maps an input's name to its fixed shape, if the model file must keep that shape dynamic."""
    classes: Classes | None = None
    pixels: PixelScaling | None = None
    """Mean and deviation for (pixel - mean) / deviation. Each has one value, or three in the model's channel order."""
    joined: Annotated[tuple[_Name, ...], Meta(max_length=TENSORS_MAX)] = ()
    """For a model in stages: the inputs that the device with the last stage fills."""
    softmax: Annotated[int, Meta(ge=0, lt=TENSORS_MAX)] | None = None
    """The position of the output whose logits become probabilities."""
    has_wide_integers: bool = False
    """Whether a tensor is quantised with more than 8 bits. Older packages lack it, and run on the integers."""
    integers: tuple[str, ...] = ()
    """The tensors that the manifest declares as integers of more than 8 bits. `Draft.options` derives this."""
    channels: ChannelOrder | None = None
    """The order of an image's colours; None means RGB, or the order of a detector's format."""
    ranges: Annotated[tuple[OutputRange, ...], Meta(max_length=TENSORS_MAX)] = ()
    """The outputs that are clipped, in the order of their positions."""

    @property
    def bindings(self) -> tuple[dict[str, str], dict[str, float], dict[str, tuple[int, ...]]]:
        """The fed-back inputs, constant inputs and fixed shapes, as arguments for `bind`."""
        return self.feedback, self.constants, self.shapes

    @property
    def softmax_output(self) -> tuple[int, str] | None:
        """The position of the output that needs a softmax and an empty graph name, for `bind`; None if none does."""
        return None if self.softmax is None else (self.softmax, "")

    @property
    def clipped_outputs(self) -> list[tuple[int, str, Bounds]]:
        """The position, an empty graph name and the bounds of each output with a range, for `bind`."""
        return [(each.output, "", each.bounds) for each in self.ranges]

    def state_of(self, detected: StateKind) -> StateKind:
        """Return the kind of state that the package declares, or else the kind that the runtime has `detected`."""
        return detected if self.state is StateKind.NONE else self.state

    def describe_inputs(self, inputs: Sequence[TensorInfo]) -> tuple[TensorInfo, ...]:
        """Return a file's inputs with the scaling and the channel order of images."""
        pixels, is_bgr = self.pixels or (), self.channels == "bgr"
        return tuple(tensor._replace(pixels=pixels, is_bgr=is_bgr) for tensor in inputs)

    def describe_outputs(self, outputs: Sequence[TensorInfo]) -> tuple[TensorInfo, ...]:
        """Return a file's outputs with their class names and bounds, and a mark on the one that has the softmax."""
        classes = self.classes
        bounds = {each.output: each.bounds for each in self.ranges}
        return tuple(
            tensor._replace(
                classes=classes.names() if classes and at == classes.output else (),
                softmax=at == self.softmax,
                bounds=bounds.get(at, ()),
            )
            for at, tensor in enumerate(outputs)
        )


AS_DECLARED: Final = ModelOptions()
"""The options of a model whose package adds nothing to its file."""
