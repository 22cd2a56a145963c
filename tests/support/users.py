"""Users files for tests: hashes with and without a known password, and a function that writes a file."""

STORED = f"$scrypt$ln=14,r=8,p=5${'A' * 22}${'B' * 43}"
OTHER = f"$scrypt$ln=14,r=8,p=5${'C' * 22}${'D' * 43}"


def written(path, *lines, mode=0o600):
    """Write lines to a file, and return its path."""
    path.write_text("".join(f"{line}\n" for line in lines))
    path.chmod(mode)
    return path


MOSQUITTO_PASSWORD = b"correct horse"
MOSQUITTO_6 = (
    "$6$n9uPK187q5umsuvc$"
    "yeUK2UJyKkOV+badB4L2WXuba4vMTOs/+4ov5OdthgdCkYVs60bgjmsLgUMdeqDv1mhqWhTmoncPbcLZjCQx8A=="
)
MOSQUITTO_7 = (
    "$7$101$FcvbDJt8EPgZP2gX$"
    "hRYJKkc88zelA6+oB2J3gMkBnnC3QDa0HObsrTcgRpj7qoiXZXuyPXd7DLSafrvDqWQNpFtMN3HwZ1vgycNSpw=="
)
"""What `mosquitto_passwd` 2.0.11 made of MOSQUITTO_PASSWORD, with `-H sha512` and by default."""
