"""Publishes the certificates of revoked ("retired") devices, so that devices which join later know their names.

A revocation list has only serial numbers, and a new device has never seen the certificates that they belong to. So
`retired-certificate/{device}` retains the certificate of each revoked device. If the name has a valid certificate
again, the topic retains that one instead. Receivers trust only the authority's signature and the revocation list.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from flockmq_agent.contract.messages import Status
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_broker.api.security import BundleAuthenticator

logger = get_logger(__name__)


class _Payload(msgspec.Struct):
    certificate: bytes
    """DER, which JSON has as Base64."""


class RetiredDevices:
    """Reads and publishes what new devices need to know about revoked ones.

    Args:
        local_device: This device.
        seals: Holds the certificates that the device knows.
    """

    def __init__(self, local_device: LocalDevice, seals: BundleAuthenticator) -> None:
        self._local_device = local_device
        self._seals = seals
        self._retained: dict[str, int] = {}
        """By device: the signer whose certificate its topic retains."""

    def take(self, topic: str) -> None:
        """Learn the certificate that a topic retains."""
        name = topic.rpartition("/")[2]
        if topic != self._topic(name):
            return
        self._retained.pop(name, None)
        if payload := self._local_device.node.retained_value(topic):
            try:
                certificate = msgspec.json.decode(payload, type=_Payload).certificate
                self._retained[name] = self._seals.add_certificate(certificate)
            except (ValueError, RecursionError) as error:  # includes an untrusted certificate
                logger.warning("%s: %s is ignored: %s", self._local_device.device, topic, error)

    def publish_missing(self) -> None:
        """Publish a certificate or a status wherever the retained one would mislead a new device, or not reach it."""
        signers, is_revoked = self._seals.signers, self._seals.models.is_revoked
        by_number = {number: signer for number in signers if (signer := signers.get(number))}
        revoked = sorted(
            {signer.name for signer in by_number.values() if is_revoked(signer.serial)}
        )
        if revoked:
            self._republish_statuses()
        for name in revoked:
            numbers = [number for number, signer in by_number.items() if signer.name == name]
            fitting = [
                number for number in numbers if not is_revoked(by_number[number].serial)
            ] or numbers
            if self._retained.get(name) not in fitting:
                self.take(self._topic(name))  # its message may not have been delivered yet
            if self._retained.get(name) not in fitting:
                payload = msgspec.json.encode(_Payload(by_number[fitting[-1]].der))
                with suppress(Refused):  # the next call tries again
                    self._local_device.node.publish_nowait(self._topic(name), payload)

    def _republish_statuses(self) -> None:
        """Replace each `down` or `lost` that a revoked device has signed with this device's own report.

        Hubs refuse such a signature, and a `down` could hide that a successor is lost. An `up` is
        left to `Presence`, since the device may still run.
        """
        local_device, node = self._local_device, self._local_device.node
        for topic, payload, _ in list(
            node.retained.entries(f"flock/v1/{local_device.site}/status/+")
        ):
            if payload and node.retained.has_revoked_proof(topic):
                with suppress(ValueError, RecursionError, Refused):  # the next call tries again
                    status = msgspec.json.decode(payload, type=Status)
                    # If this device is the revoked one, it would replace its own reports for ever.
                    if status.state != "up" and status.by != local_device.device:
                        report = msgspec.structs.replace(
                            status, state="lost", by=local_device.device
                        )
                        node.publish_nowait(topic, msgspec.json.encode(report))

    def _topic(self, name: str) -> str:
        return topic_names.retired_topic(site=self._local_device.site, device=name)
