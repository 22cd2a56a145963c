"""A device's replica of the site's stops: it verifies orders, stores them, and keeps them retained in the mesh.

A stop counts if any operator of the fleet has signed it, even with a replaced key or a revoked certificate. A `go`
counts only if its key is valid when it arrives.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.fleet.settings.setting import read_setting
from flockmq_agent.fleet.settings.stop_set import (
    StopSet,
    means_stop,
    order_filter,
    order_topic,
    read_order,
)
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import parse, setting_topic

if TYPE_CHECKING:
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.fleet.settings.part import SettingsPart
    from flockmq_agent.fleet.settings.stop_set import Order
    from flockmq_broker.api.security import ModelTrust

logger = get_logger(__name__)

_STORED: Final = "stop order "
"""The prefix of the stored values, which the order's id follows."""


class StopReplica:
    """The stops that apply to one device.

    Args:
        local_device: This device.
        settings: Has the setting's stored value, which may be from before the device kept a set.
        trust: Verifies signatures; None if there are no identities.
    """

    def __init__(
        self, local_device: LocalDevice, settings: SettingsPart, trust: ModelTrust | None
    ) -> None:
        self._local_device, self._node = local_device, local_device.node
        self._settings, self._trust = settings, trust
        self._site, self._set = local_device.site, StopSet()
        self._topic = setting_topic(site=self._site, name=STOP_SETTING)
        self.own_topic = setting_topic(
            site=self._site, name=STOP_SETTING, device=local_device.device
        )
        self.last_stop_ns = 0
        """The monotonic time at which the device last took a stop that is new to it."""

    @property
    def is_site_stopped(self) -> bool:
        """Whether a stop of the whole site is in force."""
        return self._set.is_stopped

    @property
    def in_force(self) -> set[str]:
        """The ids of the site's stops that are in force."""
        return self._set.in_force

    @property
    def order_ids(self) -> tuple[str, ...]:
        """The ids of the orders that still matter."""
        return tuple(sorted(self._set.orders))

    @property
    def is_stopped_alone(self) -> bool:
        """Whether the setting's value for this device stops it. No such value exempts it from a stop of the site."""
        accepted = self._settings.payload_of(f"{self._local_device.device}/{STOP_SETTING}")
        return _is_stop(accepted) or _is_stop(self._node.retained_value(self.own_topic))

    def load(self) -> list[Order]:
        """Take the stored orders and those that the mesh retains, and return those that matter."""
        for payload in self._node.stored_values.restored(_STORED).values():
            with suppress(SettingError, ManifestSignatureError):  # the site may have changed
                self._set.add(self._with_operator(read_order(self._site, payload)))
        self.take(self._settings.payload_of(STOP_SETTING), was_accepted=True)
        for topic_filter in self._topic, order_filter(self._site):
            for _, payload, _ in self._node.retained.entries(topic_filter):
                self.take(payload)
        return [*self._set.orders.values()]

    def take(self, payload: bytes, *, was_accepted: bool = False) -> Order | None:
        """Add a published order, and return it if it is valid and matters. An accepted stop needs no signature."""
        if not payload:
            return None
        try:
            order = read_order(self._site, payload)
            if order.id in self._set.orders:
                return None
            if not (self._set.has_seen(order.id) or (was_accepted and order.is_stop)):
                self._verify(order)
        except (SettingError, ManifestSignatureError) as error:
            logger.warning("%s: a stop or go is ignored: %s", self._node.device, error)
            return None
        before = {*self._set.orders}
        self._set.add(self._with_operator(order))
        for order_id in before ^ self._set.orders.keys():
            stored = payload if order_id == order.id else None
            self._node.stored_values.set(_STORED + order_id, stored)
        if order.id in self._set.in_force:
            self.last_stop_ns = time.monotonic_ns()
        return order if order.id in self._set.orders else None

    def share(self) -> None:
        """Publish the orders that the mesh lacks, and delete those that no longer matter."""
        retained = self._node.retained.entries(order_filter(self._site))
        missing = dict(self._set.orders)
        for topic, payload, _ in list(retained):
            order_id = parse(topic)["id"]
            if order_id in missing:
                with suppress(SettingError, ManifestSignatureError):
                    if read_order(self._site, payload).id == order_id:
                        del missing[order_id]
            elif payload and self._set.has_seen(order_id):
                self._local_device.delete(topic)
        for order in missing.values():
            try:
                self._node.publish_nowait(order_topic(self._site, order.id), order.payload)
            except (Refused, PublishForbidden) as error:
                logger.warning("%s: a stop or go was not passed on: %s", self._node.device, error)

    def _verify(self, order: Order) -> None:
        if self._trust is None:
            return
        if order.is_stop:
            self._trust.signature_of(self._topic, order.payload)
        elif self._trust.is_superseded(self._trust.verify(self._topic, order.payload)):
            raise SettingError("its operator has replaced the key that has signed it")

    def _with_operator(self, order: Order) -> Order:
        if self._trust is not None:
            with suppress(ManifestSignatureError):  # it is from before the device joined this fleet
                signature = self._trust.signature_of(self._topic, order.payload)
                return order._replace(operator=signature.operator)
        return order


def _is_stop(payload: bytes | None) -> bool:
    with suppress(SettingError, ManifestSignatureError):
        if payload:
            return means_stop(read_setting(read_document(None, "", payload).data).read())
    return False
