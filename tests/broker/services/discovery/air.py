"""mDNS between devices in one process, without sockets. Only devices at the same place hear each other."""

import asyncio
from contextvars import ContextVar
from types import SimpleNamespace

from zeroconf import Zeroconf
from zeroconf._listener import AsyncListener

from flockmq_broker.services.discovery import mdns

DEVICE = ContextVar("device")
"""The device that the running task belongs to. Set it before starting a device."""


class Air:
    def __init__(self, monkeypatch):
        self.places = {}
        """By device: where it is. Devices that are not listed are together."""
        self.queries, self.answers = [], []
        """The sender and the size of each packet."""
        self._listeners = {}
        air = self

        class Radio(Zeroconf):
            def __init__(self, _addresses):
                super().__init__(interfaces=[], unicast=True)
                self.device = DEVICE.get()
                air._listeners[self.device] = listener = AsyncListener(self)
                listener.connection_made(NO_SOCKET)

            def async_send(self, out, *_):
                for packet in () if self.done else out.packets():
                    (air.queries if out.is_query() else air.answers).append(
                        (self.device, len(packet))
                    )
                    asyncio.get_running_loop().call_later(0.002, air._deliver, self.device, packet)

        monkeypatch.setattr(mdns, "InterfaceZeroconf", Radio)

    def reaches(self, one, other):
        return self.places.get(one) == self.places.get(other)

    async def listen(self, seconds):
        """Leave only the packets of the next seconds in `queries` and `answers`."""
        self.queries, self.answers = [], []
        await asyncio.sleep(seconds)

    def _deliver(self, sender, packet):
        for device, listener in self._listeners.items():
            if self.reaches(sender, device) and not listener.zc.done:
                listener.datagram_received(packet, (sender, 5353))


NO_SOCKET = SimpleNamespace(
    get_extra_info=lambda _: SimpleNamespace(
        family=0, fileno=int, getsockname=lambda: ("127.0.0.1", 0)
    )
)
