"""Whatever happens to gateways and their broker, in any order: afterwards all sites know the same."""

import pytest

from sim.owner import SitesFaultRun


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_all_sites_agree_after_any_faults(seed):
    owner = SitesFaultRun(seed)
    assert owner.run() == [], "\n".join(owner.log)
