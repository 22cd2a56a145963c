"""The error for a mistake in an agent's code."""


class UsageError(Exception):
    """An agent has made a mistake. The message is one line that says what to change, so it needs no traceback."""
