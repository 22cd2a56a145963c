"""Records that wait for a certificate, and the work that a neighbour may ask for."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flockmq_broker.mesh.limits import CERTIFICATE_RETRY_MS, MS
from flockmq_broker.mesh.link.work_budget import WorkBudget
from flockmq_broker.mesh.repair import certificate_requests
from flockmq_broker.mesh.wire.control import Certificates
from flockmq_broker.mesh.wire.frame import InvalidFrameError


class Neighbour:
    """Its certificates are the numbers of their keys, as text."""

    name = "b"

    def __init__(self):
        self.work_budget, self.asked = Mock(), []
        self.requests = certificate_requests.CertificateRequests(
            SimpleNamespace(add_certificate=int)
        )

    def send(self, request):
        self.asked += request.signers

    def park(self, signer, data=b"", now_ms=0):
        self.requests.park(self, signer, 0, data, (60_000 + now_ms) * MS)

    def answer(self, signer, certificate):
        parked = self.requests.on_certificates(self, Certificates([(signer, certificate)]), 0)
        return [each.data for each in parked]


def test_certificate_is_requested_again_only_after_a_pause_or_when_the_request_is_forgotten(
    monkeypatch,
):
    monkeypatch.setattr(certificate_requests, "CERTIFICATE_REQUESTS_MAX", 2)
    peer = Neighbour()
    for now_ms in 0, CERTIFICATE_RETRY_MS - 1, CERTIFICATE_RETRY_MS + 1:
        peer.park(1, now_ms=now_ms)
    for signer in 2, 3, 3, 1:
        peer.park(signer, now_ms=CERTIFICATE_RETRY_MS + 1)
    assert peer.asked == [1, 1, 2, 3, 1]


@pytest.mark.parametrize(("limit", "value"), [("PARKED_RECORDS_MAX", 2), ("PARKED_BYTES_MAX", 5)])
def test_newest_records_wait_for_their_own_certificate(monkeypatch, limit, value):
    monkeypatch.setattr(certificate_requests, limit, value)
    peer = Neighbour()
    for _ in range(2):
        for signer, data in (1, b"aa"), (1, b"bb"), (2, b"cc"):
            peer.park(signer, data)
        answers = [peer.answer(each, b"%d" % each) for each in (3, 1, 1, 2)]
        assert answers == [[], [b"bb"], [], [b"cc"]]


def test_certificate_of_another_key_is_a_bad_frame():
    peer = Neighbour()
    peer.park(1)
    with pytest.raises(InvalidFrameError, match="requested key"):
        peer.answer(1, b"2")


def test_work_adds_up_within_a_window_and_begins_anew_after_it():
    budget = WorkBudget(10, 1_000, 0)
    for now_ms, steps in (0, 10), (1_001, 4), (2_000, 6):
        budget.charge(steps, "requests", now_ms * MS)
    with pytest.raises(InvalidFrameError, match="too many requests"):
        budget.charge(1, "requests", 2_000 * MS)
