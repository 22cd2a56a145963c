"""The local device: its name, site, node, clock and blind cameras, with helpers that publish typed messages.

A message that is invalid, or that the node refuses, is logged and dropped, unless an agent waits for it. No method
blocks.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import orjson

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.messages import Payload, PayloadInvalid, encode
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.node import wall_ms_of
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from flockmq_broker.api.node import BrokerNode

logger = get_logger(__name__)


class LocalDevice:
    """This device, for code that publishes in its name.

    Args:
        node: The device's node.
        site: The site in every topic.
    """

    def __init__(self, node: BrokerNode, site: str) -> None:
        self.node = node
        self.site = site
        self.device = node.device
        self.blind_cameras: dict[str, str] = {}
        """The state of each blind camera of this device, such as `dark`, by its name and by that of its reading."""
        self.start_id = ""
        """The id of the device's present start, which its status publishes."""

    def publish(self, topic: str, message: Payload) -> bool:
        """Publish a message of the topic contract. Return whether the node accepted it."""
        try:
            self.node.publish_nowait(topic, encode(message))
        except (PublishForbidden, Refused, PayloadInvalid) as error:
            logger.warning("%s: %s was not published: %s", self.device, topic, error)
            return False
        return True

    def publish_effect(
        self, topic: str, payload: bytes, *, is_update: bool = False, may_shed: bool = False
    ) -> int:
        """Publish the effect of an agent's operation, and return its clock.

        It counts as the client's own message: it is synced before an acknowledgement, and waits for slow neighbours.
        See `Effects.publish` for `is_update` and `may_shed`.

        Raises:
            OperationRefused: The value should be retained, and there is no room for it.
            Refused: The mesh is full; try again later.
        """
        retained = bool(classify(topic).retained)
        if retained and not self.node.retained.has_room(topic, payload):
            raise OperationRefused(
                "the fleet's retained values fill their quota", "delete unused counters and sets"
            )
        return self.node.effects.publish(
            topic, payload, retained=retained, is_update=is_update, may_shed=may_shed
        )

    def publish_local(self, topic: str, report: dict[str, Any]) -> None:
        """Publish a retained JSON object on one of this device's `local/` topics."""
        try:
            self.node.publish_nowait(topic, _as_json(report), retained=True)
        except Refused as error:
            logger.warning("%s: %s was not published: %s", self.device, topic, error)

    def delete(self, topic: str) -> bool:
        """Delete a retained value. Return False if a limit refuses it."""
        try:
            self.node.publish_nowait(topic, b"", qos=1, retained=True)
        except Refused:
            return False
        return True

    def now_ms(self) -> int:
        """Return the fleet's time, in milliseconds since 1970."""
        return wall_ms_of(self.node.clock())


def _as_json(report: dict[str, Any]) -> bytes:
    """Encode a report as JSON, even if a user's sensor has added invalid data such as an undecodable file name."""
    try:
        return orjson.dumps(report)
    except TypeError:
        text = json.dumps(report, ensure_ascii=False, default=str, skipkeys=True)
        valid = json.loads(text.encode(errors="replace"), parse_constant=lambda _: None)
        return json.dumps(valid).encode()
