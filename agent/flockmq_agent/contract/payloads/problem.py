"""The payload of a problem: what is wrong at a device, since when, why, and what to do."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

FAILING: Final = "failing"
"""Severity: the device cannot do its work, so clients should use another device."""
BAD: Final = "bad"
"""Severity: something does not work."""
NOTE: Final = "note"
"""Severity: everything works, but something should be done."""
LEVELS: Final = (FAILING, BAD, NOTE)
"""All severities, the worst first."""
DISAGREEMENT: Final = "agreement"
"""The kind of problem by which a device says that its state differs from that of others."""
AGENT: Final = "agent"
"""The kind of the problems of users' agents."""
STOP: Final = "stop"
"""The kind of the problems of a robot's permit and stop signal."""
MOTORS: Final = "motors"
"""The kind of problem of motors that do not follow the model."""
NO_PERMIT: Final = STOP, "start"
UNCONFIRMED_STOP: Final = STOP, "unconfirmed"
UNREPORTED_MOTORS: Final = STOP, "unreported"
STEERED: Final = MOTORS, "joystick"
ROUTINE: Final = NO_PERMIT, UNREPORTED_MOTORS, STEERED
"""`kind` and `about` of the notes that need no repair, and so pass `flockmq status --check`."""
CATCH_UP: Final = "catch_up"
"""The kind of problem of a device that is catching up."""
READER: Final = "reader"
"""The kind of problem for a rule, command or input that a model does not serve. `about` begins with the model's name
or `+`, and a slash."""
FOR_S_MAX: Final = 10**10
PROBLEMS_SENT_MAX: Final = 8
"""Maximum problems that a device publishes in its `Resources`. An estimate."""
TEXT_CHARACTERS_MAX: Final = 300
"""Maximum length of a text; longer text is truncated, so that a device's published problems take at most 8 KB."""

Short = Annotated[str, Meta(max_length=32)]
Text = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]


class Problem(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A problem that needs an operator's attention."""

    kind: Short
    """The category, in one word, such as `sensor`."""
    what: Text
    """The symptom: what is wrong."""
    level: Short = BAD
    """`failing`, `bad` or `note`."""
    device: Short = ""
    """The affected device; empty if it is the reporting device, or if no single device is affected."""
    about: Text = ""
    """The affected sensor, link and so on. `kind`, `device` and `about` together identify a problem."""
    why: Text = ""
    """The reason, as far as it is known."""
    do: Text = ""
    """The remedy: what an operator should do."""
    for_s: Annotated[int, Meta(ge=0, le=FOR_S_MAX)] = 0
    """How long the problem has existed, in seconds."""
