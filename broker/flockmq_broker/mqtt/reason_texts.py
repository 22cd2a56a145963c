"""The reason codes of MQTT 5 in words, for logs and `flockmq status`. Source: MQTT 5.0 (OASIS), table 2-6."""

from typing import Final

FAILURE: Final = 0x80
"""The lowest reason code that reports a failure."""

_REASON_CHARACTERS_MAX: Final = 200

_TEXTS: Final = {
    0x00: "success",
    0x04: "disconnect with will message",
    0x10: "no matching subscribers",
    0x80: "unspecified error",
    0x81: "malformed packet",
    0x82: "protocol error",
    0x83: "implementation specific error",
    0x84: "unsupported protocol version",
    0x85: "client identifier not valid",
    0x86: "bad user name or password",
    0x87: "not authorized",
    0x88: "server unavailable",
    0x89: "server busy",
    0x8A: "banned",
    0x8B: "server shutting down",
    0x8C: "bad authentication method",
    0x8D: "keep alive timeout",
    0x8E: "session taken over by another client with the same id",
    0x8F: "topic filter invalid",
    0x90: "topic name invalid",
    0x91: "packet identifier in use",
    0x92: "packet identifier not found",
    0x93: "receive maximum exceeded",
    0x94: "topic alias invalid",
    0x95: "packet too large",
    0x96: "message rate too high",
    0x97: "quota exceeded",
    0x98: "administrative action",
    0x99: "payload format invalid",
    0x9A: "retain not supported",
    0x9B: "QoS not supported",
    0x9C: "use another server",
    0x9D: "server moved",
    0x9E: "shared subscriptions not supported",
    0x9F: "connection rate exceeded",
    0xA0: "maximum connect time",
    0xA1: "subscription identifiers not supported",
    0xA2: "wildcard subscriptions not supported",
}


def reason_text(code: int, reason: str = "") -> str:
    """Return a reason code in words, followed by the broker's reason string if there is one."""
    text = _TEXTS.get(code, "unknown reason")
    shown = f": {reason[:_REASON_CHARACTERS_MAX]!r}" if reason else ""
    return f"{text} ({code:#04x}){shown}"
