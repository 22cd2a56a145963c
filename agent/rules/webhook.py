"""Calls the webhook of one rule, one alert after the other, until it answers.

The alerts about one value are sent in their order, so what it is told last is what holds now. On failure: it tries
again after 1 s, then after twice as long each time, up to a minute, and at once when there is news. An alert that a
newer one has replaced is given up after an hour, the newest never. Redirects are not followed, so alerts only go to the
address in device.toml. That is often a secret, so no problem contains it.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import aiohttp

from flockmq.agent.messages import encode
from flockmq.broker.mqtt.client.tls import explain
from flockmq.broker.runtime.os_errors import error_text

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterator

    from flockmq.agent.payloads.alert import Alert

__all__ = ["Webhook"]

LOOK_S: Final = 0.2
"""How often it looks for new alerts."""
ANSWER_S: Final = 10.0
"""How long one answer may take. Guess."""
RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 60.0
GIVE_UP_S: Final = 3_600.0
"""Alerts that are over would only confuse."""
REFUSED_S: Final = 60.0
"""The same if it refuses this one (status 4xx): a program that has just started may refuse everything. Guess."""
_BUSY: Final = frozenset({408, 425, 429})
"""Status codes that mean "later"."""


class _Tries:
    """The attempts to send one alert."""

    __slots__ = ("first_s", "next_s", "pause_s")

    def __init__(self, now_s: float) -> None:
        self.first_s = self.next_s = now_s
        self.pause_s = RETRY_S_MIN


class Webhook:
    """The webhook of one rule.

    Args:
        address: From device.toml.
        tls: Checks the server's certificate.
        waiting: Returns the alerts that it has not answered, those about the same value in their order.
        answered: Is called when it has answered one, or when it is given up.
    """

    def __init__(
        self,
        address: str,
        tls: ssl.SSLContext,
        waiting: Callable[[], Iterator[Alert]],
        answered: Callable[[Alert], None],
    ) -> None:
        self._address = address
        self._tls = tls
        self._waiting = waiting
        self._answered = answered
        self._tries: dict[str, _Tries] = {}
        self.problem = ""
        """Why the last call failed; empty if it did not."""

    async def run(self) -> None:
        """Call until cancelled."""
        timeout = aiohttp.ClientTimeout(total=ANSWER_S)
        async with aiohttp.ClientSession(
            timeout=timeout, cookie_jar=aiohttp.DummyCookieJar()
        ) as session:
            while True:
                alert = self._next(time.monotonic())
                if alert is None:
                    await asyncio.sleep(LOOK_S)
                else:
                    status, self.problem = await self._call(session, alert)
                    refuses = 400 <= status < 500 and status not in _BUSY
                    self._settle(alert, time.monotonic(), REFUSED_S if refuses else GIVE_UP_S)

    def _next(self, now_s: float) -> Alert | None:
        """Return the alert that has waited longest of those that are due: the oldest about each value."""
        oldest: dict[tuple[str, str], Alert] = {}
        tries: dict[str, _Tries] = {}
        for alert in self._waiting():
            first = oldest.setdefault((alert.device, alert.name), alert)
            tries[alert.id] = self._tries.get(alert.id) or _Tries(now_s)
            if alert.id not in self._tries:
                tries[first.id].next_s = now_s
        self._tries = tries
        due = [each for each in oldest.values() if tries[each.id].next_s <= now_s]
        return min(due, key=lambda each: tries[each.id].next_s, default=None)

    def _settle(self, alert: Alert, now_s: float, give_up_s: float) -> None:
        tries = self._tries[alert.id]
        tries.next_s = now_s + tries.pause_s
        tries.pause_s = min(2 * tries.pause_s, RETRY_S_MAX)
        if not self.problem or (now_s - tries.first_s >= give_up_s and self._is_over(alert)):
            self._answered(alert)

    def _is_over(self, alert: Alert) -> bool:
        """Return whether there is a newer alert about the same value."""
        about = alert.device, alert.name
        return any((e.device, e.name) == about and e.id != alert.id for e in self._waiting())

    async def _call(self, session: aiohttp.ClientSession, alert: Alert) -> tuple[int, str]:
        """Send an alert. Return the status, 0 if there is none, and why it did not arrive; empty if it did."""
        headers = {"Content-Type": "application/json"}
        try:
            async with session.post(
                self._address,
                data=encode(alert),
                headers=headers,
                allow_redirects=False,
                ssl=self._tls,
            ) as answer:
                status = answer.status
        except TimeoutError:
            return 0, f"no answer within {ANSWER_S:.0f} s"
        except (aiohttp.ClientError, OSError, ValueError) as error:
            return 0, _reason(error)
        if 200 <= status < 300:
            return status, ""
        if 300 <= status < 400:
            return (
                status,
                f"it answered {status}, a redirect; write the final address in device.toml",
            )
        return status, f"it answered {status}"


def _reason(error: Exception) -> str:
    """Explain a failed call in own words, since the library's text may contain the address."""
    match error:
        case aiohttp.ClientConnectorCertificateError():
            return explain(error.certificate_error)
        case aiohttp.ClientConnectorSSLError():
            return "it does not use TLS; does its address begin with http://?"
        case aiohttp.ClientConnectorError():
            return error_text(error.os_error)
        case aiohttp.ServerDisconnectedError():
            return (
                "it closes the connection without an answer; does its address begin with https://?"
            )
        case aiohttp.ClientResponseError():
            return "it does not answer as a web server; does its address begin with https://?"
        case OSError() if error.strerror:
            return error.strerror
        case _:
            return type(error).__name__
