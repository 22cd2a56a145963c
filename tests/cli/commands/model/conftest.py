from tests.agent.inference.conftest import workbench  # noqa: F401 - a fixture
