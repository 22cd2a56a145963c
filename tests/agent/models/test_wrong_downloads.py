"""What users are told if a download has given them something other than a model."""

import pytest

from flockmq_agent.models.wrong_downloads import describe_wrong_download
from tests.support.paths import ROOT


@pytest.mark.parametrize(
    ("data", "what"),
    [
        (b'\n\n\n<!DOCTYPE html>\n<html lang="en">', "a web page"),
        (b"\xef\xbb\xbf<HTML>", "a web page"),
        (b"version https://git-lfs.github.com/spec/v1\noid sha256:1f", "a Git LFS pointer"),
        (b"/annex/objects/SHA256E-s1--1f.tflite", "a git-annex pointer"),
        (b"404: Not Found", "a web server's message"),
        (b"Entry not found", "a web server's message"),
        (b'<?xml version="1.0"?><Error><Code>AccessDenied', "a web server's message"),
        (b"\x1f\x8b\x08\x00", "a compressed archive"),
    ],
)
def test_download_that_is_no_model_is_called_what_it_is(call, tmp_path, data, what):
    (file := tmp_path / "detect-1.tflite").write_bytes(data)
    about = "--name", "detect", "--version", 1, "--task", "t", "--format", "ssd"
    told = call("model", "pack", file, *about).err
    assert (
        f"detect-1.tflite is {what}, not a model" in told
        and "format" not in told.split("not a model")[1]
    )


def test_no_model_is_taken_for_something_else():
    models = [
        file
        for file in (ROOT / "tests/data/models").iterdir()
        if file.suffix in {".tflite", ".onnx"}
    ]
    assert models and not any(describe_wrong_download(file.read_bytes()) for file in models)
