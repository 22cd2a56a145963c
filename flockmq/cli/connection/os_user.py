"""The name of the person who runs a command, for records of clients without a login."""

import getpass


def os_user_name() -> str:
    """Return the operating system's name for the current user; empty if there is none."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return ""
