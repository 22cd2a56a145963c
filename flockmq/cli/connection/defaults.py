"""Per-user defaults for the connection options, so that host and credentials need not be typed each time.

# ~/.config/flockmq.toml
host = "192.0.2.7"
identity = "~/identity-anna"
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import exists, expanded, whole_numbers

if TYPE_CHECKING:
    from pathlib import Path

FILE: Final = "flockmq.toml"
_PATHS: Final = frozenset({"identity", "password_file"})


class ConnectionDefaults(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True
):
    """`~/.config/flockmq.toml`: the device to which commands connect by default.

    An environment variable such as `FLOCKMQ_HOST` overrides the file, even if it is empty. An option such as `--host`
    overrides both. Paths are relative to the file.
    """

    host: str = ""
    """The device's host name or address."""
    port: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0
    """Its port; 0 means 1883, or 8883 with an identity."""
    identity: str = ""
    """Your identity folder."""
    user: str = ""
    """Your user name on that device."""
    password_file: str = ""
    """File with that user's password; mode 0600."""


def use_defaults(path: Path | None = None) -> None:
    """Copy the file's values into unset environment variables, from which the options read their defaults.

    Raises:
        ConfigError: The file is invalid.
    """
    path = path or expanded(os.environ.get("XDG_CONFIG_HOME") or "~/.config") / FILE
    if not exists(path):
        return
    from flockmq_agent.core.config.error_messages import ValidationExplainer  # noqa: PLC0415 - many people have no defaults file
    from flockmq_agent.core.config.file import read_table  # noqa: PLC0415 - many people have no defaults file

    try:
        defaults = msgspec.convert(whole_numbers(read_table(path)), ConnectionDefaults)
    except msgspec.ValidationError as error:
        raise ConfigError(
            f"{path}: {ValidationExplainer(ConnectionDefaults, {}).explain(str(error))}"
        ) from None
    for name, value in msgspec.to_builtins(defaults).items():
        text = str(path.parent / expanded(value) if name in _PATHS else value)
        os.environ.setdefault(f"FLOCKMQ_{name.upper()}", text)
