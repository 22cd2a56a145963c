"""`InputAge`: how old and how complete the data in a model's input is."""

from collections.abc import Callable
from typing import NamedTuple


class InputAge(NamedTuple):
    """The age of the data in a model input. An incomplete or old input gives no decision."""

    captured_ns: int
    """The capture time of the reading, on the loop's clock."""
    state_age_ns: int
    """The age of the state of other devices."""
    oldest: str = ""
    """The name of the oldest value in the input, for error messages."""
    lacks: str = ""
    """Why the input is incomplete; empty if it is complete."""
    runs_anyway: bool = False
    """Whether the model runs even on an incomplete or old input. Its output then goes to `on_incomplete`."""
    deferred: Callable[[], tuple[int, str]] | None = None
    """Computes the age and name of further data, such as scans. It is costly, so the model does not wait for it."""
    deferred_max_ns: int = 0
    """A cheap upper bound of the deferred age."""

    def for_limit(self, age_max_ns: int) -> "InputAge":
        """Return an age to compare with a limit. The deferred age is found only if it may exceed the limit."""
        return self.exact() if self.deferred_max_ns > age_max_ns else self

    def exact(self) -> "InputAge":
        """Return a copy whose `state_age_ns` includes the deferred age."""
        if self.deferred is None:
            return self
        age_ns, oldest = max((self.state_age_ns, self.oldest), self.deferred())
        return InputAge(self.captured_ns, age_ns, oldest, self.lacks, self.runs_anyway)
