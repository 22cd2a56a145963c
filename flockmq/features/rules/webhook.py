"""Delivers the alerts of one rule to its webhook, one at a time, with retries.

Alerts are sent in order, so the last one that the server receives is the current state. A failed call is retried with
exponential back-off from 1 s to a minute, and at once when a new alert arrives. Alerts about other values wait behind
the failed alert, unless the server rejects that alert, or is reachable but has failed on it for a minute. A superseded
alert is abandoned after an hour; the newest alert is never abandoned. Redirects are not followed, so alerts go only to
the address in device.toml. The address is often a secret, so no error text contains it.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import aiohttp

from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.alert import alert_number
from flockmq_broker.api.mqtt import explain
from flockmq_broker.api.runtime import error_text, wait_for_event

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Container, Iterator

    from flockmq_agent.contract.payloads.alert import Alert

POLL_S: Final = 0.2
"""Interval at which retries, and alerts that another device has left waiting, are looked for."""
ANSWER_S: Final = 10.0
"""Timeout of one call. The value is an estimate, not measured."""
RETRY_S_MIN: Final = 1.0
RETRY_S_MAX: Final = 60.0
GIVE_UP_S: Final = 3_600.0
"""Time after which a superseded alert is abandoned, because it would only confuse the receiver."""
REFUSED_S: Final = 60.0
"""Replaces GIVE_UP_S if the server rejects the alert (status 4xx). A server that has just started may reject everything
for a while. The value is an estimate, not measured."""
_RETRY_LATER: Final = frozenset({0, 408, 425, 429, 502, 503, 504})
"""Status codes that mean "try again later" regardless of the payload; 0 stands for no response."""


class Webhook:
    """The webhook client of one rule.

    Args:
        address: The webhook's URL from device.toml.
        tls: Verifies the server's certificate.
        waiting: Returns the undelivered alerts about one value (device and name), or all for None. Those about the
            same value are in order.
        answered: Called when an alert was delivered or abandoned.
    """

    def __init__(
        self,
        address: str,
        tls: ssl.SSLContext,
        waiting: Callable[[tuple[str, str] | None], Iterator[Alert]],
        answered: Callable[[Alert], None],
    ) -> None:
        self._address = address
        self._tls = tls
        self._waiting = waiting
        self._answered = answered
        self._since_s: dict[str, float] = {}
        """By alert id: since when the alert has been waiting."""
        self._woken = asyncio.Event()
        self.problem = ""
        """Why the last call failed; empty if it succeeded."""

    def wake(self) -> None:
        """Look for new alerts at once."""
        self._woken.set()

    async def run(self) -> None:
        """Deliver alerts until cancelled."""
        timeout = aiohttp.ClientTimeout(total=ANSWER_S)
        async with aiohttp.ClientSession(
            timeout=timeout, cookie_jar=aiohttp.DummyCookieJar()
        ) as session:
            pause_s, next_s = RETRY_S_MIN, 0.0
            while True:
                self._woken.clear()
                if self._note_new_alerts():
                    pause_s, next_s = RETRY_S_MIN, 0.0
                if self._since_s and time.monotonic() >= next_s:
                    if await self._call_all(session):
                        pause_s = RETRY_S_MIN
                    else:
                        next_s = time.monotonic() + pause_s
                        pause_s = min(2 * pause_s, RETRY_S_MAX)
                await wait_for_event(self._woken, POLL_S)

    def _note_new_alerts(self) -> bool:
        """Record since when each alert has been waiting. Return whether any alert is new."""
        before, now_s = self._since_s, time.monotonic()
        self._since_s = {alert.id: before.get(alert.id, now_s) for alert in self._waiting(None)}
        return not self._since_s.keys() <= before.keys()

    async def _call_all(self, session: aiohttp.ClientSession) -> bool:
        """Send each waiting alert once, oldest first, and stop at a failure that blocks the remaining alerts.

        Return whether any alert was delivered or abandoned, in which case the others need no back-off.
        """
        tried: set[str] = set()
        for alert in self._untried(tried):
            tried.add(alert.id)
            status, self.problem = await self._call(session, alert)
            now_s = time.monotonic()
            waited_s = now_s - self._since_s.setdefault(alert.id, now_s)
            refuses = 400 <= status < 500 and status not in _RETRY_LATER
            is_old = waited_s >= (REFUSED_S if refuses else GIVE_UP_S)
            if not self.problem or (is_old and self._is_superseded(alert)):
                self._answered(alert)
            elif not refuses and waited_s < (GIVE_UP_S if status in _RETRY_LATER else REFUSED_S):
                break
        return bool(tried - {alert.id for alert in self._waiting(None)})

    def _untried(self, tried: Container[str]) -> Iterator[Alert]:
        """Yield the alerts that may be sent and were not tried, oldest first, and then those that came meanwhile."""
        has_yielded = True
        while has_yielded:
            has_yielded = False
            for alert in sorted(self._waiting(None), key=lambda waiting: alert_number(waiting.id)):
                if alert.id not in tried and self._is_first(alert):
                    has_yielded = True
                    yield alert

    def _is_first(self, alert: Alert) -> bool:
        """Return whether an alert is still waiting, with no earlier one about the same value before it."""
        first = next(self._waiting((alert.device, alert.name)), None)
        return first is not None and first.id == alert.id

    def _is_superseded(self, alert: Alert) -> bool:
        """Return whether a newer alert about the same value is waiting."""
        return any(other.id != alert.id for other in self._waiting((alert.device, alert.name)))

    async def _call(self, session: aiohttp.ClientSession, alert: Alert) -> tuple[int, str]:
        """Send an alert. Return the HTTP status (0 without a response) and the error text (empty on success)."""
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
    """Explain a failed call without the library's error text, which may contain the secret address."""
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
