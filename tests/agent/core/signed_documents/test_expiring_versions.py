"""A version that new devices will soon refuse is announced, like a certificate."""

from flockmq_agent.models.manifest import encode_manifest, manifest_from_draft
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_envelope import write_envelope
from tests.agent.models.devices import one, running
from tests.agent.models.follow import SITE, good, payload
from tests.support.waiting import until


async def test_version_is_announced_in_the_last_tenth_of_its_life_until_it_is_published_again(
    tmp_path, caplog
):
    draft, now_ms = good(tmp_path / "models", "1"), wall_ms()
    life = {"made_ms": now_ms - 335 * DAY_MS, "expires_ms": now_ms + 30 * DAY_MS}
    old = write_envelope(encode_manifest(manifest_from_draft(draft, site=SITE, counter=1, **life)))

    def said(device):
        return [each["what"] for each in device.report()["problems"] if each["kind"] == "signed"]

    async with one(tmp_path, "a", models=tmp_path / "models") as (a, _):
        await a.publish_model(old)
        await until(running(a, "1"), "version 1")
        assert said(a) == said(a) == ["version 1 of occupancy expires in 30 days"]
        await a.publish_model(payload(draft, 2))
        await until(lambda: not said(a), "the end of the problem")
    assert caplog.text.count("expires in 30 days: run `flockmq model publish`") == 1
