"""A map of Nav2 as a floor plan."""

import zlib

import pytest

from flockmq.features.http.page.plan import FloorPlan
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.tables.floor import PlanConfig
from tests.features.http.page.pages import white_png

YAML = "image: map.pgm\nmode: trinary\nresolution: 5e-1\norigin: [-10, -2.5, -0]\nnegate: 0\n"
PGM = b"P5\n# CREATOR: map_saver 0.500 m/pix\n3 2\n255\n\n\xcd\xfe\x00\x00\xfe"
"""Its first pixel looks like white space."""


def plan_of(folder, text=YAML, image=PGM):
    (folder / "map.yaml").write_text(text)
    (folder / "map.pgm").write_bytes(image)
    return FloorPlan("map", PlanConfig(str(folder / "map.yaml")))


@pytest.mark.parametrize(("negate", "rows"), [(0, "000acdfe 000000fe"), (1, "00f53201 00ffff01")])
async def test_map_is_placed_by_its_origin_and_keeps_its_pixels(tmp_path, negate, rows):
    plan = plan_of(tmp_path, YAML.replace("negate: 0", f"negate: {negate}"))
    assert (await plan.placement())["area"] == (-10, -2.5, -8.5, -1.5)
    assert zlib.decompress((await plan.read()).content.split(b"IDAT")[1]) == bytes.fromhex(rows)
    (tmp_path / "map.pgm").write_bytes(white_png())
    assert (await plan.placement())["area"] == (-10, -2.5, -9.5, -2)


@pytest.mark.parametrize(
    ("text", "image", "cause"),
    [
        ("[", PGM, "not a valid Nav2 map"),
        (YAML.replace("5e-1", "0"), PGM, "resolution"),
        (YAML.replace("-0]", "1.57]"), PGM, "rotated"),
        (YAML.replace("-10", ".nan"), PGM, "finite"),
        (YAML.replace("map.pgm", "other.pgm"), PGM, "other.pgm, which cannot be read"),
        (YAML, PGM[:-1], "nor a complete 8-bit binary PGM"),
        (YAML, PGM.replace(b"255", b"65535"), "8-bit"),
    ],
)
async def test_unusable_map_is_named_and_not_drawn(tmp_path, text, image, cause):
    plan = plan_of(tmp_path, text, image)
    assert await plan.placement() is None
    assert cause in next(plan.problems()).why


@pytest.mark.parametrize("plan", [{"file": "a.png"}, {"file": "a.yaml", "area": [0, 0, 1, 1]}])
def test_plan_has_its_area_exactly_once(plan):
    with pytest.raises(ConfigError, match="either an image with its area"):
        load({"device": "a", "floor": {"plan": plan}})
