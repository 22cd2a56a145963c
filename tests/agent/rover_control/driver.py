"""An agent's send queue without its threads, as an MQTT client of a whole device."""

import asyncio

from flockmq_broker.mqtt import packets
from rover_control.report import Report
from rover_control.send_queue import CONFIRMED_TOPIC, SendQueue


def packet(head, *fields, payload=b""):
    body = b"".join(
        len(each).to_bytes(2) + each if isinstance(each, bytes) else each.to_bytes(2)
        for each in fields
    )
    body, length = body + payload, bytearray()
    left = len(body)
    while left > 127:
        length.append(left & 127 | 128)
        left >>= 7
    return bytes([head, *length, left]) + body


class Driver:
    """A send queue on an MQTT connection to the device `a`, whose two directions can be held up."""

    def __init__(self, fleet):
        self.fleet, self.warnings, self.sent = fleet, [], []
        self.queue = SendQueue(self.warnings.append)
        self.hears, self.held, self.is_allowed = True, None, lambda _: True
        self._writer = self._reading = None

    async def connect(self, *, confirms=True):
        await self.close()
        reader, self._writer = await asyncio.open_connection(
            "127.0.0.1", self.fleet.device("a").port
        )
        self._writer.write(packet(0x10, b"MQTT", 0x0402, 0, b"driver-a"))
        self._writer.write(packets.encode_subscribe(1, [(CONFIRMED_TOPIC, 0)]))
        self.hears, self.held = True, None
        self._reading = asyncio.create_task(self._read(reader))
        self.queue.connect(self._send, confirms=confirms)
        await self.idle(0.2)

    async def close(self):
        self.queue.disconnect()
        if self._writer:
            self._reading.cancel()
            self._writer.close()
            await asyncio.gather(self._reading, self._writer.wait_closed(), return_exceptions=True)

    async def do(self, *calls, **fields):
        """Make one report. Each call is a method's name with its arguments, and the last one also gets `fields`."""
        report = Report("flock/v1/home/sensor/a")
        for call in calls:
            getattr(report, call[0])(*call[1:], **(fields if call is calls[-1] else {}))
        self.queue.add(report.messages)
        await self.idle(0.1)

    async def idle(self, seconds):
        for _ in range(round(seconds * 10)):
            self.queue.flush()
            await asyncio.sleep(0.1)

    def hang(self):
        self.held = []

    async def resume(self):
        held, self.held = self.held, None
        self._writer.writelines(held)
        await self.idle(1)

    async def kill_device(self):
        await self.fleet.restart("a")
        await self.close()

    @property
    def kept(self):
        return len(self.queue._sent) + len(self.queue._unsent)

    def _send(self, messages):
        self.sent += messages
        allowed = filter(self.is_allowed, messages)
        data = b"".join(
            packet(0x30 | each.retain, each.topic.encode(), payload=each.payload)
            for each in allowed
        )
        (self._writer.write if self.held is None else self.held.append)(data)
        return True

    async def _read(self, reader):
        parser = packets.PacketParser(2**20)
        while data := await reader.read(2**16):
            for kind, _, body in parser.packets(data):
                if kind == packets.PUBLISH and self.hears:
                    self.queue.on_answer(bytes(body[2 + len(CONFIRMED_TOPIC) :]))
