"""The site in which the tests of session migration play."""

import pytest

from tests.broker.optional.migration.site import Site


@pytest.fixture
async def site(tmp_path, caplog):
    """A site without devices, for tests on virtual time. The test fails if it has logged an error."""
    site = Site(tmp_path)
    yield site
    await site.close()
    records = caplog.get_records("call") + caplog.records
    assert [each.getMessage() for each in records if each.levelname == "ERROR"] == []
