"""Reads and checks amqtt's configuration. On failure: `ConfigError`, with one sentence that names file and cause."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import yaml
from amqtt.broker import DEFAULT_PORTS, Broker
from amqtt.contexts import BrokerConfig, ListenerType
from amqtt.utils import import_string

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.config.tables.amqtt import PORT, STANDARD_PORT
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import hide_secrets, read_passwords, read_text, root_reason

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.amqtt import AmqttConfig

FILE_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of amqtt's configuration, which may have the ACL of a thousand users."""
_VALUES_MAX: Final = 500_000
"""The most values that fit into such a file. YAML's aliases could multiply them."""
_DEPTH_MAX: Final = 64
"""Maximum nesting. amqtt's own options have five levels."""
_TABLE: Final = "[amqtt]"
_EVERYWHERE: Final = "0.0.0.0"  # noqa: S104 - the address is compared, not bound


class Settings(NamedTuple):
    """What amqtt is started with."""

    source: str
    """The file's path, or `[amqtt]`, for messages."""
    broker: BrokerConfig
    addresses: dict[str, tuple[str, int]]
    """Host and port of each listener."""
    public: list[str]
    """The listeners that other machines can reach, unless the network is declared closed."""
    passwords: list[str]
    """The possible passwords in `password_file`."""

    @property
    def plugins(self) -> list[str]:
        """The dotted paths of the plugins."""
        return list(self.broker.plugins or ())

    def key(self, listener: str) -> str:
        """Return the key that sets a listener's port, for messages."""
        is_default = self.source == _TABLE
        return (
            "port in [amqtt]" if is_default else f"`bind` of listener {listener} in {self.source}"
        )


def read_settings(table: AmqttConfig, config: Config) -> Settings:
    """Read the files that `[amqtt]` names, and import the plugins.

    Raises:
        FlockmqError: amqtt's configuration or the password cannot be used.
    """
    source = table.config_file or _TABLE
    options = (
        _default(table, config) if table.config_file is None else _read(Path(table.config_file))
    )
    split = Broker._split_bindaddr_port  # noqa: SLF001 - the check must read an address exactly as amqtt does
    addresses = {}
    try:
        broker = BrokerConfig.from_dict(options)
        for name, listener in broker.listeners.items():
            if listener.bind is not None and listener.type != ListenerType.EXTERNAL:
                host, port = split(listener.bind, DEFAULT_PORTS[listener.type])
                addresses[name] = (host or _EVERYWHERE).strip("[]"), port
    except Exception as error:  # noqa: BLE001 - amqtt passes on the errors of several libraries
        raise ConfigError(f"{source}: {root_reason(error)}") from None
    for plugin in broker.plugins or ():
        try:
            import_string(plugin)
        except Exception as error:  # noqa: BLE001 - a module may raise anything
            reason = root_reason(error)
            raise ConfigError(f"{source}: plugin {plugin} cannot be imported: {reason}") from None
    is_closed = config.broker.plain_listen
    public = [name for name, (host, _) in addresses.items() if not (is_closed or is_loopback(host))]
    file = table.password_file
    passwords = () if file is None else read_passwords(Path(file), "password for amqtt")
    texts = [password.decode(errors="replace") for password in passwords]
    settings = Settings(source, broker, addresses, public, texts)
    _check_listeners(settings, config)
    return settings


def _default(table: AmqttConfig, config: Config) -> dict[str, Any]:
    """Return a configuration that leaves logins to the device, and listens only where flockmq's port does."""
    host = "127.0.0.1" if table.port is None else config.broker.host
    host = "" if host == "::" else host  # on `::`, asyncio would refuse IPv4
    port = PORT if table.port is None else table.port
    return {
        "listeners": {"default": {"type": "tcp", "bind": f"{host}:{port}"}},
        "plugins": {"amqtt.plugins.authentication.AnonymousAuthPlugin": {"allow_anonymous": True}},
    }


def _read(path: Path) -> dict[str, Any]:
    try:
        text = read_text(path, "amqtt's configuration", bytes_max=FILE_BYTES_MAX)
    except OSError as error:
        raise ConfigError(
            f"amqtt's configuration {path} cannot be read: {error.strerror}"
        ) from None
    except TextFileError as error:
        raise ConfigError(str(error)) from None
    too_deep = f"{path} is nested too deeply, or its aliases repeat too much; simplify it"
    try:
        options = yaml.safe_load(text)
    except RecursionError:
        raise ConfigError(too_deep) from None
    # The text of this error would quote the line, which may have a password.
    except yaml.MarkedYAMLError as error:
        raise ConfigError(f"{path}, line {error.problem_mark.line + 1}: {error.problem}") from None
    except Exception as error:  # noqa: BLE001 - PyYAML passes on the errors of dates, numbers and tags
        raise ConfigError(f"{path}: {root_reason(error)}") from None
    if not _is_shallow(options):
        raise ConfigError(too_deep)
    listeners = options.get("listeners") if isinstance(options, dict) else None
    if not isinstance(listeners, dict) or "default" not in listeners:
        raise ConfigError(f"{path} needs `listeners:` with one that is named `default`")
    hide_secrets(options)
    return dict(options)


def _is_shallow(options: object) -> bool:
    """Return whether the values are within `_DEPTH_MAX` and `_VALUES_MAX`, with aliases expanded."""
    level, count = [options], 0
    for _ in range(_DEPTH_MAX):
        parents = [node for node in level if isinstance(node, dict | list | tuple)]
        count += sum(map(len, parents))
        if count > _VALUES_MAX:
            return False
        level = [v for node in parents for v in (node.values() if isinstance(node, dict) else node)]
    return not level


def _check_listeners(settings: Settings, config: Config) -> None:
    taken = {port: key for key, (_, port) in config.listeners().items() if port}
    for name, (_, port) in settings.addresses.items():
        where = settings.key(name)
        if port in taken:
            is_swapped = (port, config.broker.port) == (STANDARD_PORT, STANDARD_PORT)
            remedy = "change one"
            if (
                is_swapped
            ):  # a second [amqtt] also voids the generated [broker]: see `default_ports.py`
                remedy = f"write port = {PORT} in [broker], and if the file has [amqtt] twice, remove the first"
            raise ConfigError(f"{where} and {taken[port]} are both {port}; {remedy}")
        if name in settings.public and not settings.broker.listeners[name].ssl:
            raise ConfigError(
                f"{where} can be reached from other machines, and is not encrypted; bind it to 127.0.0.1, give "
                "the listener ssl, or write plain_listen = true in [broker] if the network is closed"
            )
