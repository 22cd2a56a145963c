"""The connection options of commands, and a decorator that groups several options into one parameter."""

from __future__ import annotations

import functools
import inspect
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from flockmq.cli.arguments import (
    LOOPBACK,
    ExpectOption,
    Host,
    IdentityFolder,
    PasswordFile,
    Port,
    UserName,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from pathlib import Path

    from flockmq.cli.connection.connect import Target

ResultT = TypeVar("ResultT")


class ConnectionOptions(NamedTuple):
    """The options with which a command connects to a device."""

    host: str
    port: int | None
    identity: Path | None
    user: str | None
    password_file: Path | None
    device: str | None = None

    def target(self) -> Target:
        """Return the device to connect to, and prompt for the password if needed.

        Raises:
            FlockmqError: The identity folder or the password file cannot be used.
            ConfigError: Options are invalid, or contradict each other.
        """
        from flockmq.cli.connection.connect import target_of  # noqa: PLC0415 - slow to import, and `--help` does not need it

        return target_of(*self)


def _to_device(
    host: Host = LOOPBACK,
    port: Port = None,
    identity: IdentityFolder = None,
    expect: ExpectOption = None,
    user: UserName = None,
    password_file: PasswordFile = None,
) -> ConnectionOptions:
    return ConnectionOptions(host, port, identity, user, password_file, expect)


def _to_any_device(
    host: Host = LOOPBACK,
    port: Port = None,
    identity: IdentityFolder = None,
    user: UserName = None,
    password_file: PasswordFile = None,
) -> ConnectionOptions:
    return ConnectionOptions(host, port, identity, user, password_file)


def with_options(
    **groups: Callable[..., Any],
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that expands parameters of a command into groups of options.

    Args:
        groups: By parameter name, a function that declares the group's options and returns the parameter's value.
    """

    def replace(command: Callable[..., None]) -> Callable[..., None]:
        options = {
            name: inspect.signature(collect, eval_str=True).parameters
            for name, collect in groups.items()
        }
        signature = inspect.signature(command, eval_str=True)
        parameters: list[inspect.Parameter] = []
        for name, parameter in signature.parameters.items():
            parameters += options[name].values() if name in options else [parameter]
        # Keyword-only parameters need no particular order of defaults, so the order for `--help` can be preserved.
        parameters = [parameter.replace(kind=parameter.KEYWORD_ONLY) for parameter in parameters]

        @functools.wraps(command)
        def run(**values: Any) -> None:
            for name, collect in groups.items():
                values[name] = collect(**{option: values.pop(option) for option in options[name]})
            command(**values)

        vars(run)["__signature__"] = signature.replace(parameters=parameters)
        return run

    return replace


connects_to_device = with_options(connection=_to_device)
connects_to_any_device = with_options(connection=_to_any_device)
"""Like `connects_to_device`, but without `--expect`: for commands that any device of the fleet can serve."""


def run_async(command: Coroutine[Any, Any, ResultT]) -> ResultT:
    """Run an asynchronous command, importing asyncio only when needed."""
    import asyncio  # noqa: PLC0415 - takes 30 ms, and neither `--help` nor shell completion needs it

    return asyncio.run(command)
