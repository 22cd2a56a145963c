"""Who was revoked stays out, in whatever order members are renewed, moved and restored.

`REVOCATION_ORDERS=1000 pytest tests/broker/security/identity/test_revocation_orders.py` tries that many orders.
"""

import os

import pytest

from flockmq.features.sites.gateway.protocol import Gateway
from flockmq_broker.security.identity.revoked import RevokedSerials
from tests.broker.security.identity.revocation_orders import simulate


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("REVOCATION_ORDERS", "3"))))
def test_revoked_members_stay_out_of_all_sites(seed, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    found, log = simulate(seed)
    assert not found, "\n".join([*log, *found])


@pytest.mark.slow
def test_simulation_notices_sites_that_do_not_hear_each_other(monkeypatch):
    monkeypatch.setattr(Gateway, "_on_revocations", lambda *_: None)
    assert any(simulate(seed)[0] for seed in range(5))


@pytest.mark.slow
def test_simulation_notices_forgotten_certificates(monkeypatch):
    monkeypatch.setattr(RevokedSerials, "__contains__", frozenset.__contains__)
    assert any(simulate(seed)[0] for seed in range(44, 94))  # 44 is the first in which it matters
