"""The MQTT session options of commands: client id, persistence and expiry."""
# ruff: noqa: FBT002, PLC0415 - typer makes flags of boolean parameters; `--help` does not need what checks their values

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

import typer

from flockmq_agent.contract.errors import ConfigError

NEVER_S: Final = 2**32 - 1
"""The session expiry interval that means "never expires"."""


class CommandSession(NamedTuple):
    """The settings of a command's session on the broker."""

    client_id: str | None = None
    """The client id; None for a random id."""
    expiry_s: int | None = None
    """Session expiry: how long the broker stores the session and its messages after a disconnect. None for a clean
    session."""

    @property
    def is_persistent(self) -> bool:
        """Whether the session is persistent: it resumes an earlier session, and outlives the connection."""
        return self.expiry_s is not None


CLEAN_SESSION: Final = CommandSession()


def checked_client_id(client_id: str) -> str:
    """Return a client id, or raise `ConfigError` if devices do not accept it."""
    from flockmq_broker.api.mqtt import CLIENT_ID_BYTES_MAX
    from flockmq_broker.api.topics import forbidden_character

    if not client_id:
        raise ConfigError("--id is empty; give at least one character")
    if invalid := forbidden_character(client_id):
        raise ConfigError(
            f"--id has the character {invalid}, which MQTT does not allow; remove that character"
        )
    if len(client_id.encode()) > CLIENT_ID_BYTES_MAX:
        raise ConfigError(f"--id is too long; devices accept {CLIENT_ID_BYTES_MAX} bytes")
    return client_id


ClientId = Annotated[
    str | None,
    typer.Option(
        "--id",
        "-i",
        parser=checked_client_id,
        metavar="ID",
        help="Client ID; by default a random one.",
    ),
]


def session_options(
    client_id: ClientId = None,
    disable_clean_session: Annotated[
        bool,
        typer.Option(
            "--disable-clean-session",
            "-c",
            help="Let the device keep messages for this --id while you are away.",
        ),
    ] = False,
    session_expiry_interval: Annotated[
        int | None,
        typer.Option(
            "--session-expiry-interval",
            "-x",
            min=0,
            max=NEVER_S,
            metavar="SECONDS",
            help="How long the device keeps the session; by default for ever.",
        ),
    ] = None,
) -> CommandSession:
    """Return the session that the options describe."""
    if not disable_clean_session:
        if session_expiry_interval is not None:
            raise ConfigError("--session-expiry-interval requires --disable-clean-session")
        return CommandSession(client_id)
    if client_id is None:
        raise ConfigError(
            "--disable-clean-session requires --id, by which the device finds your session"
        )
    return CommandSession(
        client_id, NEVER_S if session_expiry_interval is None else session_expiry_interval
    )
