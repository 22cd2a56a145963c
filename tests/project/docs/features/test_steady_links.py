"""The key of docs/features/steady-links.md pads the link between two devices."""

import random

import pytest

from tests.project.docs.pages import blocks
from tests.support.program import device, member_toml, output_of, poll_until, report


@pytest.mark.slow
def test_message_over_50_kb_is_reported_as_visible(tmp_path):
    (key,) = blocks("docs/features/steady-links.md")

    def steady(name, *neighbours):
        output_of("fleet", "issue", name, cwd=tmp_path)
        path = member_toml(tmp_path, name, *neighbours)
        path.write_text(path.read_text().replace("[tls]\n", f"[tls]\n{key.text}"))
        return device(path, cwd=tmp_path)

    output_of("fleet", "init", "town", cwd=tmp_path)
    with steady("hall") as (_, hall, secured), steady("door", ("hall", secured)) as (_, door, _):
        output_of("pub", "home/door", "open", "-r", "-p", door)
        assert "open" in output_of("sub", "home/door", "-C", 1, "-p", hall)
        assert not report(door)["counters"].get("steady_exceeded")
        output_of("pub", "home/photo", random.Random(1).randbytes(30_000).hex(), "-p", door)
        poll_until(lambda: report(door)["counters"].get("steady_exceeded"), bool)
