"""The answer to a request to release a robot."""

from typing import Final

import msgspec

LISTED_OBJECTS_MAX: Final = 32
"""Maximum number of lost objects that an answer names. They fill about ten lines of a terminal."""


class ReleaseAnswer(msgspec.Struct, frozen=True):
    """The robot's reply, and the payload of `local/flockmq/released`."""

    device: str = ""
    problem: str = ""
    """Why the robot was not released; empty if it was."""
    kept: tuple[str, ...] = ()
    """The lost objects that it still remembers, such as `a robot at (30.0, 2.0)`."""
    kept_count: int = 0
    forgotten: str = ""
    """If the robot is lost: its last pose, which the fleet now forgets, such as `(30.0, 2.0)`."""
    keeps_pose: bool = False
    """Whether the robot is lost, but the release has ended the obstacles of its failed client instead."""

    @property
    def text(self) -> str:
        """What the release has done."""
        if self.forgotten:
            return f"{self.device} is lost; the other robots no longer avoid its last position, {self.forgotten}"
        if self.keeps_pose:
            return f"{self.device} is released; once it is gone from its last position, release it again"
        return f"{self.device} is released; it still stops for whatever is detected"

    @property
    def kept_text(self) -> str:
        """What the robot has kept, and how to clear that; empty if nothing."""
        if not self.kept:
            return ""
        more = self.kept_count - len(self.kept)
        places = ", ".join(self.kept) + (f", and {more} more" if more > 0 else "")
        return (
            f"{self.device} still remembers these lost objects, since they are not known to be near it: {places}; "
            f"once you have checked each place, run `flockmq release {self.device} --all`"
        )
