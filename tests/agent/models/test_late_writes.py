"""Writes that a full disk did not take are repeated, the newest of each name."""

from unittest.mock import Mock

from flockmq_agent.core.signed_documents import deferred_writes
from flockmq_broker.base.errors import SecretUnusable
from tests.support.waiting import until


async def test_writes_are_repeated_until_the_disk_takes_them(monkeypatch, caplog):
    monkeypatch.setattr(deferred_writes, "RETRY_S", 0.001)
    disk = {"is_full": True, "tries": 0}

    def write(name, value):
        disk["tries"] += 1
        if disk["is_full"]:
            raise SecretUnusable("No space left on device")
        disk[name] = value

    async def story():
        late = deferred_writes.WriteRetrier()
        for name, value in (("good", 1), ("bad", 2), ("good", 3)):
            await late.write(name, lambda n=name, v=value: write(n, v), f"{name} is lost")
        await until(lambda: disk["tries"] > 5, "more attempts")
        disk["is_full"] = False
        await until(lambda: (disk.get("good"), disk.get("bad")) == (3, 2), "what was written")
        await late.close()

    await story()
    assert "bad is lost, until the disk can be written: No space left on device" in caplog.text


async def test_failed_write_is_tried_again_at_the_stop():
    write = Mock(side_effect=[SecretUnusable("No space left on device"), None])
    late = deferred_writes.WriteRetrier()
    await late.write("good", write, "it is lost")
    await late.close()
    assert write.call_count == 2
