"""A device that shares nothing loads nothing for it."""

import subprocess
import sys

import pytest

CREATE = """
import asyncio, sys
from flockmq_agent.core.config.device_config import Config, ModelConfig
from flockmq.device import Device
async def create():
    Device(Config(device="j-1-1", state=sys.argv[1], model=ModelConfig()))
asyncio.run(create())
optional = ("flockmq.features.offloading", "flockmq.features.inference_server", "aiohttp")
print(*(name for name in sys.modules if name.startswith(optional)))
"""


@pytest.mark.slow
def test_device_with_a_model_of_its_own_loads_no_shared_inference(tmp_path):
    ended = subprocess.run(
        [sys.executable, "-c", CREATE, tmp_path], capture_output=True, text=True, check=True
    )
    assert ended.stdout.split() == []
