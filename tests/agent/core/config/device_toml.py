"""Writes device.toml for tests."""


def written(folder, text):
    """Return the path of a device.toml with this text."""
    path = folder / "device.toml"
    path.write_text(text)
    return path
