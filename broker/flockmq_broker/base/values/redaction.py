"""Leaves secrets of device.toml out of what users' own code says.

Errors of sensors, features and plugins often contain an address that they were given, and with it a password or token.
What looks like a secret in their options is left out wherever such an error is shown: in status and log, and on the
page.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qsl, unquote

__all__ = ["hide_secrets", "reason_of", "traceback_of", "without_secrets"]

HIDDEN: Final = "***"
_REASON_CHARACTERS_MAX: Final = 200
"""Of an error that is shown."""
CHARACTERS_MIN: Final = 4
"""Shorter ones are a part of many words."""
SECRETS_MAX: Final = 1_024
"""Of one process. Guess."""
_NAME: Final = re.compile(
    r"(password|passwd|token|secret|(api|access|auth|private)[_-]?key)$", re.IGNORECASE
)
"""The names of secrets."""
_ADDRESS: Final = re.compile(
    r"(?P<scheme>[a-z][a-z0-9+.-]*)://((?P<user>[^/?#]*)@)?[^/?#]*(?P<path>[^?#]*)(?P<query>.*)",
    re.IGNORECASE | re.DOTALL,
)
_SECRET_PATHS: Final = frozenset({"http", "https", "ws", "wss", "rtsp", "rtsps"})
"""Schemes of addresses that are often secret themselves, as those of webhooks and cameras."""

_secrets: dict[str, None] = {}


def hide_secrets(options: object, name: str = "") -> None:
    """Leave out what may be secret in the options of users' own code, from now on."""
    if isinstance(options, Mapping):
        for key, value in options.items():
            hide_secrets(value, str(key))
    elif isinstance(options, list | tuple):
        for each in options:
            hide_secrets(each, name)
    elif isinstance(options, str):
        found = [options] if _NAME.search(name) else []
        if address := _ADDRESS.match(options):
            found += _in_address(address)
        for secret in (*found, *map(unquote, found)):
            if len(secret) >= CHARACTERS_MIN and len(_secrets) < SECRETS_MAX:
                _secrets[secret] = None


def _in_address(address: re.Match[str]) -> list[str]:
    user, path, query = address["user"] or "", address["path"], address["query"]
    found = [user, user.partition(":")[2]]
    found += [value for key, value in parse_qsl(query.lstrip("?")) if _NAME.search(key)]
    return [*found, path + query, path] if address["scheme"].lower() in _SECRET_PATHS else found


def without_secrets(text: str) -> str:
    """Return a text without these secrets. A part of a longer word is none."""
    for secret in sorted(_secrets, key=len, reverse=True):
        if secret in text:
            before = r"(?<!\w)" if secret[0].isalnum() else ""
            after = r"(?!\w)" if secret[-1].isalnum() else ""
            text = re.sub(before + re.escape(secret) + after, HIDDEN, text)
    return text


def reason_of(error: BaseException) -> str:
    """Return what users' own code has raised, such as `ValueError: no such port`."""
    return without_secrets(f"{type(error).__name__}: {error}")[:_REASON_CHARACTERS_MAX]


def traceback_of(error: BaseException) -> str:
    """Return the same with its traceback, for the log."""
    return without_secrets("".join(traceback.format_exception(error)).rstrip())
