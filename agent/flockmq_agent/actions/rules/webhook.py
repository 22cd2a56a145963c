"""Calls the webhook of one rule, one alert after the other, until it answers.

Alerts are sent in their order, so what it is told last is what holds now. On failure: it tries again after 1 s, then
after twice as long each time, up to a minute, and at once when there is news. Alerts about other values wait, unless it
refuses this one, or has failed on it for a minute although it runs. An alert that a newer one has replaced is given up
after an hour, the newest never. Redirects are not followed, so alerts only go to the address in device.toml. That is
often a secret, so no problem contains it.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import aiohttp

from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.alert import number_of
from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.bridge.client.tls import explain

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Container, Iterator

    from flockmq_agent.contract.payloads.alert import Alert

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
_AWAY: Final = frozenset({0, 408, 425, 429, 502, 503, 504})
"""Status codes that mean "later", whatever was sent; 0: there was no answer."""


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
        self._since_s: dict[str, float] = {}
        """By id: since when an alert waits."""
        self.problem = ""
        """Why the last call failed; empty if it did not."""

    async def run(self) -> None:
        """Call until cancelled."""
        timeout = aiohttp.ClientTimeout(total=ANSWER_S)
        async with aiohttp.ClientSession(
            timeout=timeout, cookie_jar=aiohttp.DummyCookieJar()
        ) as session:
            pause_s, next_s = RETRY_S_MIN, 0.0
            while True:
                if self._take_news():
                    pause_s, next_s = RETRY_S_MIN, 0.0
                if self._since_s and time.monotonic() >= next_s:
                    if await self._call_all(session):
                        pause_s = RETRY_S_MIN
                    else:
                        next_s = time.monotonic() + pause_s
                        pause_s = min(2 * pause_s, RETRY_S_MAX)
                await asyncio.sleep(LOOK_S)

    def _take_news(self) -> bool:
        """Note since when each alert waits. Return whether there is a new one."""
        before, now_s = self._since_s, time.monotonic()
        self._since_s = {alert.id: before.get(alert.id, now_s) for alert in self._waiting()}
        return not self._since_s.keys() <= before.keys()

    async def _call_all(self, session: aiohttp.ClientSession) -> bool:
        """Send each waiting alert once, the oldest first, until one fails for which the others must wait.

        Return whether any is settled, so that the others need no pause.
        """
        tried: set[str] = set()
        while (alert := self._next(tried)) is not None:
            tried.add(alert.id)
            status, self.problem = await self._call(session, alert)
            now_s = time.monotonic()
            waited_s = now_s - self._since_s.setdefault(alert.id, now_s)
            refuses = 400 <= status < 500 and status not in _AWAY
            is_old = waited_s >= (REFUSED_S if refuses else GIVE_UP_S)
            if not self.problem or (is_old and self._is_over(alert)):
                self._answered(alert)
            elif not refuses and waited_s < (GIVE_UP_S if status in _AWAY else REFUSED_S):
                break
        return bool(tried - {alert.id for alert in self._waiting()})

    def _next(self, tried: Container[str]) -> Alert | None:
        """Return the oldest alert, unless it or an earlier one about its value was tried."""
        oldest: dict[tuple[str, str], Alert] = {}
        for alert in self._waiting():
            oldest.setdefault((alert.device, alert.name), alert)
        untried = (each for each in oldest.values() if each.id not in tried)
        return min(untried, key=lambda each: number_of(each.id), default=None)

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
