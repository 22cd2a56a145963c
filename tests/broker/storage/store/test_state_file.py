"""The small files that a device reads when it starts."""

import pytest

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.state_file import StateFile


def test_damaged_file_is_kept_also_if_the_disk_was_read_only_at_first(tmp_path, monkeypatch):
    path = tmp_path / "state.json"
    path.write_text("damaged")
    file = StateFile(path, "nothing follows")

    def refused(self, to):
        raise OSError(30, "Read-only file system", str(to))

    with monkeypatch.context() as patch:
        patch.setattr("pathlib.Path.replace", refused)
        file.keep_damaged("it is no JSON")
        with pytest.raises(SecretUnusable, match="Read-only file system"):
            file.write(b"{}")
    assert path.read_text() == "damaged"
    for content in (b"{}", b"[]"):
        file.write(content)
        assert path.read_bytes() == content
    assert [each.read_text() for each in tmp_path.glob("*.damaged-*")] == ["damaged"]
