"""The errors that an agent's code may get."""


class UsageError(Exception):
    """An agent has made a mistake. The message is one line that says what to change, so it needs no traceback."""


class StoppedError(Exception):
    """A method of the hardware has called `drive` during a stop. This ends the method, but not the agent."""
