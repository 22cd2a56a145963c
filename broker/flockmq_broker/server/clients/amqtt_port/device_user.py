"""`DeviceUser`: the device's own login at amqtt's plugins, whose rights limit what crosses (`rules.py`).

Decides: the device has the rights of `username` in `[amqtt]`. Without a name, it has those of an anonymous client if
the plugins admit one, and otherwise all. A refused password leaves it none.

On failure: while the plugins fail on this login, it is undecided what crosses, so messages wait. Many plugins always
raise an exception for a missing password. So once they have admitted a client, that counts as a refusal.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.server.admission.topic_access import PluginFailedError
from flockmq_broker.server.clients.amqtt_port.plugin_events import CLIENT_ID
from flockmq_broker.server.clients.amqtt_port.plugin_session import made_up_login

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_broker.server.clients.amqtt_port.amqtt_broker import AmqttBroker
    from flockmq_broker.server.clients.amqtt_port.rules import ForwardingRules


class DeviceUser:
    """Logs the device in at amqtt's plugins, as `username` of `[amqtt]`.

    A password file can be read in more than one way, so `passwords` lists the candidates, which are tried in turn.
    """

    def __init__(
        self,
        broker: AmqttBroker,
        rules: ForwardingRules,
        name: str | None,
        passwords: Sequence[str],
    ) -> None:
        self.is_decided = not (passwords or broker.checks_topics)
        """Whether the device's rights are known."""
        self.is_refused = False
        """Whether the plugins refuse the password."""
        self._broker = broker
        self._rules = rules
        self._name = name
        self._passwords = passwords
        self._failure = ""
        self._is_limited = False
        self._login = made_up_login(CLIENT_ID, name, None)
        """A plugin may have stored the user's rights in this session, so questions about topics must use it."""

    async def log_in(self, *, plugins_work: bool = False) -> None:
        """Try the login unless it has succeeded, and give the rules its rights."""
        if self.is_decided and not self.is_refused:
            return
        is_accepted = await self._try_passwords()
        if is_accepted is None and self.is_decided:  # earlier, or meanwhile
            return
        if is_accepted is None and (self._passwords or not plugins_work):
            self._rules.set_user(self._may, is_refused=False)
            return
        self.is_decided, self.is_refused = True, bool(self._passwords) and not is_accepted
        self._is_limited = self._broker.checks_topics and (is_accepted or self._name is not None)
        self._rules.set_user(self._may if self._is_limited else None, is_refused=self.is_refused)

    async def _try_passwords(self) -> bool | None:
        """Return whether the plugins accept one of the passwords; None if they have failed."""
        is_accepted: bool | None = False
        for password in self._passwords or (None,):
            login = made_up_login(CLIENT_ID, self._name, password)
            try:
                if await self._broker.authorizer.admits(login, is_probe=True):
                    self._login = login
                    return True
            except PluginFailedError as error:
                is_accepted, self._failure = None, str(error)
        return is_accepted

    async def _may(self, action: str, topic: str) -> bool:
        if not self.is_decided:
            await self.log_in()
        if not self.is_decided:
            self._broker.authorizer.report(CLIENT_ID, self._failure)
            raise PluginFailedError(self._failure)
        if self.is_refused or not self._is_limited:
            return not self.is_refused
        return await self._broker.authorizer.may(self._login, action, topic)
