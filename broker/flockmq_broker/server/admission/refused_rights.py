"""What the topic plugins refuse a client although its session has it: subscriptions, and messages in flight.

Many plugins answer "no" while their server is down, as amqtt's own HTTP plugin does for a 503. So a refusal deletes no
subscription. It suspends the subscription until the plugins allow it again.

A refusal is *in doubt* until the plugins have given it in two successive rounds of questions, in each of which they
also allowed something. Until then the refused messages wait, and afterwards they are dropped, so that they do not hold
up the allowed ones. This module does no I/O.
"""

from collections.abc import Collection


class RefusedRights:
    """The refusals for one connection."""

    def __init__(self) -> None:
        self.filters: set[str] = set()
        """The suspended subscriptions. One stays here after an UNSUBSCRIBE, since its messages may still be queued."""
        self.is_in_doubt = False
        self.holds_in_flight = False
        """Whether the messages in flight must not be resent yet, since one of them is refused."""
        self._credible: set[str] = set()
        """What the last round has refused, if it has allowed anything."""

    def note_round(
        self, filters: Collection[str], sent_topics: Collection[str], *, allows_some: bool
    ) -> None:
        """Note the subscriptions and the topics in flight that a round of questions has refused."""
        refused = {*filters, *sent_topics}
        self.is_in_doubt = bool(refused) and not (allows_some and refused <= self._credible)
        self.holds_in_flight = self.is_in_doubt and bool(sent_topics)
        self._credible = refused if allows_some else set()
