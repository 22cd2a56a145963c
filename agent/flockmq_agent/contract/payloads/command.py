"""`CommandStatus`: what a device says about one of its commands, in its report and in `Resources`."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from flockmq_agent.contract.payloads.problem import TEXT_CHARACTERS_MAX

COMMANDS_MAX: Final = 8
"""Maximum commands of one device: the six axes of an arm, its gripper and one more."""
TOPIC_CHARACTERS_MAX: Final = 256
"""Maximum length of a command's topic, as for the messages of rules."""


class CommandStatus(msgspec.Struct, frozen=True, gc=False):
    """The present state of one `[[command]]`."""

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    value: float
    """The number that was published last: a result within its limits, or the fallback."""
    why: Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)] = ""
    """Why the fallback is active; empty while the value is the model's."""
    fallbacks: Annotated[int, Meta(ge=0)] = 0
    """How often the fallback has replaced a result since the start."""
    age_ms: Annotated[int, Meta(ge=0)] | None = None
    """The age of the oldest evidence behind the newest result; null if the result or some evidence is missing."""
    oldest: Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)] = ""
    """That evidence, such as `the scan of camera-1`."""
