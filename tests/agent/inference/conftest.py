import pytest

from tests.agent.inference.workbench import Workbench


@pytest.fixture
def workbench(tmp_path, call):
    return Workbench(tmp_path, call)
