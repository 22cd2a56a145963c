"""Files with secrets are read however they were saved, and replaced as a whole."""

import os
import stat

import pytest

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.secret_file import (
    passwords_in,
    read_passwords,
    read_secret,
    write_file,
)


def test_replaced_file_is_synced_with_its_folder(tmp_path, monkeypatch):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    synced, fsync = [], os.fsync

    def recorded_fsync(descriptor):
        synced.append((stat.S_ISDIR(os.fstat(descriptor).st_mode), path.read_bytes()))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", recorded_fsync)
    write_file(path, b"new")
    assert synced == [(False, b"old"), (True, b"new")]


KEY = b"q83vEjRWeJASNFZ4kBI0VniQEjRWeJASNFZ4kBI0Vng="


def written(path, content):
    path.touch(mode=0o600)
    path.write_bytes(content)
    return path


@pytest.mark.parametrize(
    "content",
    [
        KEY + b"\n",
        KEY + b"\r\n",
        b"\xef\xbb\xbf" + KEY + b"\n",
        b" " + KEY + b" \n\n",
        (KEY + b"\r\n").decode().encode("utf-16"),
    ],
    ids=["newline", "CRLF", "byte-order mark", "spaces", "UTF-16"],
)
def test_key_is_the_same_however_it_was_saved(tmp_path, content):
    assert read_secret(written(tmp_path / "hub.key", content), "key of a hub") == KEY


def test_binary_key_keeps_bytes_that_look_like_spaces(tmp_path):
    for key in (b"\n\x00\xff\x85" * 8, b" \xfe\xff\xff" * 8, b"\xff\xfe\x00\xd8" * 8):
        assert read_secret(written(tmp_path / "hub.key", key + b"\n"), "key of a hub") == key


def test_password_is_tried_with_and_without_spaces_at_its_end():
    assert passwords_in(b"open sesame\n") == (b"open sesame",)
    assert passwords_in(b" open sesame \r\n") == (b" open sesame ", b" open sesame")
    assert passwords_in(b"\xef\xbb\xbfopen\n") == (b"open", b"\xef\xbb\xbfopen")
    assert passwords_in(b"p\xe4ss\n") == (b"p\xe4ss",)
    assert passwords_in(b" \n") == (b" ",)
    assert passwords_in(b"\n") == ()


def test_random_key_is_suggested_only_where_it_can_replace_the_old_one(tmp_path):
    with pytest.raises(SecretUnusable, match="is empty; restore it from a backup"):
        read_secret(written(tmp_path / "ca.key", b""), "key of the authority")
    with pytest.raises(SecretUnusable, match="create a new one with"):
        read_secret(written(tmp_path / "hub.key", b""), "key of a hub", bytes_min=16)


def test_credential_of_systemd_may_be_readable_by_its_group(tmp_path, monkeypatch):
    """It has mode 0440 in a folder of the service, and cannot be changed."""
    path = tmp_path / "credentials" / "plant"
    path.parent.mkdir()
    path.write_text("secret")
    path.chmod(0o440)
    with pytest.raises(SecretUnusable, match="mode 0440"):
        read_passwords(path, "password")
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(path.parent))
    assert read_passwords(path, "password") == (b"secret",)
    path.chmod(0o444)
    with pytest.raises(SecretUnusable, match="mode 0444"):
        read_passwords(path, "password")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create files of root")
def test_file_of_root_may_be_readable_by_the_group_of_a_service(tmp_path, monkeypatch):
    path = tmp_path / "it's secret"
    path.write_text("secret")
    path.chmod(0o640)
    monkeypatch.setattr("os.geteuid", lambda: 1_000)
    assert read_passwords(path, "password") == (b"secret",)
    path.chmod(0o644)
    with pytest.raises(SecretUnusable, match=r"run as root `chmod 640 '.*/it'\"'\"'s secret'`"):
        read_passwords(path, "password")
