"""flockmq for Python programs: a broker of the mesh, or a whole device, inside your own process.

    import asyncio
    import flockmq

    async def main():
        async with flockmq.Node("kitchen", port=1883) as node:
            await node.publish("home/lamp", b"on", qos=1, retain=True)
            async for message in node.messages("home/#"):
                print(message.topic, message.payload)

    asyncio.run(main())

docs/python.md is the manual. Everything in `__all__` stays compatible; each name is imported when it is first used.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from flockmq.agent.config.config import Config
    from flockmq.agent.config.config import load as load_config
    from flockmq.agent.device import Device
    from flockmq.agent.errors import (
        AgentError,
        ConfigError,
        NoAnswer,
        NoDevice,
        NotTaught,
        SensorError,
    )
    from flockmq.agent.interfaces.sensor import Observation, Sensor, Sighting
    from flockmq.agent.observer import Observer
    from flockmq.agent.shared_inference.shared_models import Answered
    from flockmq.agent.world.changes import Change, ChangeKind, ChangeStream
    from flockmq.agent.world.newest_readings import NewestReadings
    from flockmq.agent.world.snapshot import Heard, Seen, Snapshot
    from flockmq.broker.calls.calls import Handler, Request
    from flockmq.broker.errors import (
        CallError,
        CallFailed,
        CallTimeout,
        CannotListen,
        FlockmqError,
        NotBelieved,
        NotStarted,
        PortInUse,
        Refused,
        StateInUse,
        StoreFailed,
        TooLong,
        Unreachable,
    )
    from flockmq.broker.links.link import Neighbour
    from flockmq.broker.payload import Payload
    from flockmq.calls import Calls
    from flockmq.fleet import BlockingStream, Fleet, connect
    from flockmq.messages import Message, MessageStream, QoS, Will
    from flockmq.node import Node

__all__ = [
    "AgentError",
    "Answered",
    "BlockingStream",
    "CallError",
    "CallFailed",
    "CallTimeout",
    "Calls",
    "CannotListen",
    "Change",
    "ChangeKind",
    "ChangeStream",
    "Config",
    "ConfigError",
    "Device",
    "Fleet",
    "FlockmqError",
    "Handler",
    "Heard",
    "Message",
    "MessageStream",
    "Neighbour",
    "NewestReadings",
    "NoAnswer",
    "NoDevice",
    "Node",
    "NotBelieved",
    "NotStarted",
    "NotTaught",
    "Observation",
    "Observer",
    "Payload",
    "PortInUse",
    "QoS",
    "Refused",
    "Request",
    "Seen",
    "Sensor",
    "SensorError",
    "Sighting",
    "Snapshot",
    "StateInUse",
    "StoreFailed",
    "TooLong",
    "Unreachable",
    "Will",
    "connect",
    "load_config",
]

_MODULES: Final = {
    "flockmq.agent.config.config": ("Config",),
    "flockmq.agent.observer": ("Observer",),
    "flockmq.agent.shared_inference.shared_models": ("Answered",),
    "flockmq.agent.world.newest_readings": ("NewestReadings",),
    "flockmq.agent.device": ("Device",),
    "flockmq.agent.errors": (
        "AgentError",
        "ConfigError",
        "NoAnswer",
        "NoDevice",
        "NotTaught",
        "SensorError",
    ),
    "flockmq.agent.interfaces.sensor": ("Observation", "Sensor", "Sighting"),
    "flockmq.agent.world.changes": ("Change", "ChangeKind", "ChangeStream"),
    "flockmq.agent.world.snapshot": ("Heard", "Seen", "Snapshot"),
    "flockmq.broker.calls.calls": ("Handler", "Request"),
    "flockmq.broker.errors": (
        "CallError",
        "CallFailed",
        "CallTimeout",
        "CannotListen",
        "FlockmqError",
        "NotBelieved",
        "NotStarted",
        "PortInUse",
        "Refused",
        "StateInUse",
        "StoreFailed",
        "TooLong",
        "Unreachable",
    ),
    "flockmq.broker.links.link": ("Neighbour",),
    "flockmq.broker.payload": ("Payload",),
    "flockmq.calls": ("Calls",),
    "flockmq.fleet": ("BlockingStream", "Fleet", "connect"),
    "flockmq.messages": ("Message", "MessageStream", "QoS", "Will"),
    "flockmq.node": ("Node",),
}
"""Where each name is defined."""


if not TYPE_CHECKING:  # a checker would accept any name

    def __getattr__(name: str) -> Any:
        """Import a public name. A program that only needs `Node` does not load numpy."""
        if name == "testing":
            return import_module("flockmq.testing")
        if name not in __all__:
            raise AttributeError(f"module 'flockmq' has no attribute {name!r}")
        if name == "load_config":
            value = import_module("flockmq.agent.config.config").load
        else:
            module = next(module for module, names in _MODULES.items() if name in names)
            value = getattr(import_module(module), name)
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return __all__
