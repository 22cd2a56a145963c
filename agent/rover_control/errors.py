"""The errors that an agent's code may get."""


class UsageError(Exception):
    """An agent has made a mistake. The message is one line that says what to change, so it needs no traceback."""


class StoppedError(Exception):
    """The hardware may not be used now, as when its method calls `drive` during a stop. The agent keeps running."""
