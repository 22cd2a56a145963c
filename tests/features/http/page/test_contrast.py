"""Every text of the page can be read: its colours differ by at least 4.5 to 1, as WCAG 2 asks for."""

import re

import pytest

from flockmq.features.http.page.files import FILES

STYLE = (FILES / "style.css").read_text()
LIGHT, DARK = (
    dict(re.findall(r"--([\w-]+): (#[0-9a-f]+);", block))
    for block in re.findall(r":root \{(.*?)\}", STYLE, re.DOTALL)
)


def luminance(colour):
    digits = colour[1:] if len(colour) == 7 else "".join(digit * 2 for digit in colour[1:])
    parts = (int(digits[at : at + 2], 16) / 255 for at in (0, 2, 4))
    red, green, blue = (p / 12.92 if p <= 0.04045 else ((p + 0.055) / 1.055) ** 2.4 for p in parts)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


@pytest.mark.parametrize("colours", [LIGHT, DARK], ids=["light", "dark"])
@pytest.mark.parametrize("ground", ["ground", "panel", "over", "bad-ground", "note-ground"])
def test_texts_can_be_read(colours, ground):
    for text in ("text", "soft"):
        low, high = sorted((luminance(colours[text]), luminance(colours[ground])))
        assert (high + 0.05) / (low + 0.05) >= 4.5, text


def test_panels_stay_readable_without_a_connection():
    assert not re.search(r"\.old [^{]*panel[^{]*\{[^}]*opacity", STYLE)
