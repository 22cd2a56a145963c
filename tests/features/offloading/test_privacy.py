"""Noise has the promised distribution, and its budget is stored before it is spent."""

import asyncio
import math
import threading
from random import Random

import numpy as np
import pytest

from flockmq.features.offloading.privacy import DAY_MS, Privacy, PrivacyBudget
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.core.optional_names.offloading import PrivacyConfig
from flockmq_agent.core.privacy_noise import noise
from flockmq_broker.base.errors import SecretUnusable

INT8 = WireTensorInfo((1000,), "int8", 0.1)
WRITE_FILE = "flockmq_broker.base.files.state_file.write_file"


def full(*_, **__):
    raise SecretUnusable("No space left on device")


@pytest.mark.slow
def test_neighbouring_values_are_almost_equally_likely():
    drawn = noise(400_000, 5.0, Random(1).randbytes)
    counts = {value: int((drawn == value).sum()) for value in range(-10, 11)}
    for value in range(-10, 10):
        ratio = counts[value + 1] / counts[value]
        assert math.exp(-1 / 5.0) * 0.9 < ratio < math.exp(1 / 5.0) * 1.1
    assert abs(float(drawn.mean())) < 0.05


async def test_budget_is_stored_first_and_survives_a_restart(tmp_path):
    path, now_ms = tmp_path / "privacy.json", [20_000 * DAY_MS]

    def budget():
        return PrivacyBudget(path, 10.0, lambda: now_ms[0])

    first = budget()
    spent = 0
    while await first.spend(0.25):
        spent += 1
        assert budget().left <= first.left  # whatever happens now, no more than this was spent
    assert spent == 40
    assert not await budget().spend(0.25)
    now_ms[0] -= DAY_MS  # a clock that goes back brings no new budget
    assert not await budget().spend(0.25)
    now_ms[0] += 2 * DAY_MS
    assert await budget().spend(0.25)


async def test_noise_is_made_in_a_thread(tmp_path, monkeypatch):
    """Large tensors need a lot, and the device does other things meanwhile."""
    threads = []

    def made(size, scale):
        threads.append(threading.current_thread())
        return noise(size, scale)

    monkeypatch.setattr("flockmq.features.offloading.privacy.noise", made)
    privacy = Privacy(PrivacyConfig(), PrivacyBudget(tmp_path / "privacy.json", 2.0, lambda: 0))
    await privacy.protect(PackedTensor(INT8, bytes(1000)))
    assert threads != [threading.main_thread()]


@pytest.mark.parametrize("content", ["{", None])
@pytest.mark.parametrize("name", ["privacy.json", "privacy.copy.json"])
async def test_one_lost_or_damaged_file_gives_no_new_budget(tmp_path, name, content):
    path = tmp_path / "privacy.json"
    assert await PrivacyBudget(path, 10.0, lambda: DAY_MS).spend(10.0)
    (tmp_path / name).unlink()
    if content is not None:
        (tmp_path / name).write_text(content)
    assert PrivacyBudget(path, 10.0, lambda: DAY_MS).left == 0.0


async def test_day_counts_as_spent_if_nobody_knows(tmp_path):
    path, now_ms = tmp_path / "privacy.json", [20_000 * DAY_MS]
    path.write_text("{")
    for _ in range(2):  # the second one restarts it
        budget = PrivacyBudget(path, 10.0, lambda: now_ms[0])
        assert budget.left == 0.0
        assert not await budget.spend(1.0)
    lost = Privacy(PrivacyConfig(epsilon_per_day=10.0), budget)
    assert "spent" in lost.why_not("int8")
    now_ms[0] += DAY_MS
    assert PrivacyBudget(path, 10.0, lambda: now_ms[0]).left == 10.0, "the next day has a budget"


def test_remedy_for_an_unknown_budget_works(tmp_path):
    path = tmp_path / "privacy.json"
    path.write_text("{")
    remedy = PrivacyBudget(path, 10.0, lambda: DAY_MS).unknown
    assert "write {} into" in remedy
    for each in tmp_path.iterdir():
        if each.name in remedy:
            each.write_text("{}")
    assert PrivacyBudget(path, 10.0, lambda: DAY_MS).left == 10.0


def test_damaged_budget_stays_spent_over_restarts_on_a_full_disk(tmp_path, monkeypatch):
    path = tmp_path / "privacy.json"
    path.write_text("{")
    monkeypatch.setattr(WRITE_FILE, full)
    assert [PrivacyBudget(path, 10.0, lambda: DAY_MS).left for _ in range(2)] == [0.0, 0.0]


async def test_tensors_get_noise_within_their_range_until_the_budget_is_spent(tmp_path):
    budget = PrivacyBudget(tmp_path / "privacy.json", 2.0, lambda: 0)
    privacy = Privacy(PrivacyConfig(epsilon=1.0, hides=3.0), budget)
    sent = PackedTensor(INT8, np.full(1000, 127, np.int8).tobytes())
    got = np.frombuffer((await privacy.protect(sent)).data, np.int8)
    assert 100 < (got < 127).sum() < 900
    assert got.min() > 60
    await privacy.protect(sent)
    with pytest.raises(JobRefusedError, match="budget is spent"):
        await privacy.protect(sent)
    with pytest.raises(JobRefusedError, match="8-bit"):
        await privacy.protect(PackedTensor(WireTensorInfo((1,)), bytes(4)))


def test_reason_why_nothing_ever_leaves_is_logged_once(tmp_path, caplog):
    def privacy(epsilon):
        budget = PrivacyBudget(tmp_path / "privacy.json", 2.0, lambda: 0)
        return Privacy(PrivacyConfig(epsilon=epsilon, epsilon_per_day=2.0), budget)

    async def send(through, form):
        for _ in range(3):
            with pytest.raises(JobRefusedError):
                await through.protect(PackedTensor(form, bytes(4000)))

    asyncio.run(send(privacy(1.0), WireTensorInfo((1000,))))
    (said,) = caplog.messages
    assert "8-bit" in said
    caplog.clear()
    asyncio.run(send(privacy(3.0), INT8))
    (said,) = caplog.messages
    assert "epsilon_per_day" in said


async def test_noise_that_would_overflow_lets_nothing_leave(tmp_path):
    """Beyond 64 bits there would be none."""
    wide = PrivacyConfig(epsilon=1e-10, hides=1e9)
    privacy = Privacy(wide, PrivacyBudget(tmp_path / "privacy.json", 2.0, lambda: 0))
    with pytest.raises(JobRefusedError, match="nothing but noise"):
        await privacy.protect(PackedTensor(INT8, bytes(1000)))


async def test_reason_why_nothing_leaves_now_is_known(tmp_path):
    budget = PrivacyBudget(tmp_path / "privacy.json", 2.0, lambda: 0)
    privacy = Privacy(PrivacyConfig(epsilon=2.0, epsilon_per_day=2.0), budget)
    assert privacy.why_not("int8") == ""
    assert "8-bit" in privacy.why_not("float32")
    await privacy.protect(PackedTensor(INT8, bytes(1000)))
    assert "spent" in privacy.why_not("int8")


async def test_full_disk_is_named_and_costs_nothing(tmp_path, monkeypatch):
    budget = PrivacyBudget(tmp_path / "privacy.json", 2.0, lambda: 0)
    privacy = Privacy(PrivacyConfig(epsilon=2.0, epsilon_per_day=2.0), budget)
    with monkeypatch.context() as patch:
        patch.setattr(WRITE_FILE, full)
        with pytest.raises(JobRefusedError, match="No space left on device"):
            await privacy.protect(PackedTensor(INT8, bytes(1000)))
    await privacy.protect(PackedTensor(INT8, bytes(1000)))
