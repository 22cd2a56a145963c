"""What a device does about a plain port that is not free.

Decides: a device with the tables of a new one (`core/config/default_ports.py`) needs only the port that its user
expects, which is the one that they have written in `[broker]`, or else 1883. If the second port is not free, it runs
without amqtt, and says so. That `[amqtt]` has no plugins and the guards of flockmq's own port, so
no check is lost. Any other port that is not free ends the start, with a message that names its key.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.config.tables.amqtt import PORT, STANDARD_PORT, AmqttConfig
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.node import listen_on
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_agent.core.config.device_config import Config
    from flockmq_broker.api.errors import CannotListen

logger = get_logger(__name__)

_GENERATED: Final = AmqttConfig(port=STANDARD_PORT, guarded=True)


def is_taken(host: str, port: int) -> bool:
    """Return whether another program listens on an address."""
    try:
        listen_on(host, port).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def with_free_ports(
    config: Config, probe: Callable[[str, int], bool] = is_taken
) -> tuple[Config, ProblemFinding | None]:
    """Return the configuration to start with, and if amqtt is left out of it, the problem that says so."""
    own = config.broker
    if config.amqtt != _GENERATED:
        return config, None
    if own.port == PORT:
        if not probe(own.host, PORT) or probe(own.host, STANDARD_PORT):
            return config, None
        own = replace(own, port=STANDARD_PORT)
        why = f"another program has port {PORT}, so flockmq's own port is {STANDARD_PORT}"
        remedy = "write a free port in [broker]"
    else:
        keys = [key for key, (_, port) in config.listeners().items() if port == STANDARD_PORT]
        if not (keys or probe(own.host, STANDARD_PORT)):
            return config, None
        why = f"{keys[0] if keys else 'another program'} is using amqtt's port, {STANDARD_PORT}"
        remedy = "write a free port in [amqtt], or remove that table"
    problem = ProblemFinding("amqtt_port", "the device runs without amqtt", why, remedy, NOTE)
    return replace(config, broker=own, amqtt=None), problem


def name_key(error: CannotListen, config: Config) -> None:
    """Add to the message of an error the key of device.toml that sets its port."""
    for key, (_, port) in config.listeners().items():
        if port == error.port:
            error.args = (f"{key}: {error}",)
            return


class WithoutAmqttPart(Part):
    """Reports that `with_free_ports` has left amqtt out."""

    def __init__(self, problem: ProblemFinding) -> None:
        self._problem = problem

    async def start(self) -> None:
        """Log the problem."""
        logger.warning("%s: %s; %s", self._problem.what, self._problem.why, self._problem.do)

    def problems(self) -> Iterable[ProblemFinding]:
        """Return the problem."""
        return (self._problem,)
