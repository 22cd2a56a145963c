#!/bin/sh
# Tests deploy/pi/install on arm64 Debian under qemu. The first time it makes a Docker image, flockmq-pi:arm64.
# Needs root, Docker, and `apt install debootstrap qemu-user-static binfmt-support`.
set -eu
cd "$(dirname "$0")/.."
image=flockmq-pi:arm64
if ! docker image inspect "$image" >/dev/null 2>&1; then
    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    debootstrap --arch=arm64 --variant=minbase --include=ca-certificates,python3 bookworm "$root" >&2
    for file in /etc/pip.conf /etc/ssl/certs/ca-certificates.crt; do
        [ ! -e "$file" ] || cp "$file" "$root$file"  # where a proxy of the network has its own certificate
    done
    tar -C "$root" -c . | docker import --platform linux/arm64 - "$image"
fi
FLOCKMQ_PI_IMAGE=$image .venv/bin/pytest -m docker "$@" tests/release/docker/test_pi_install.py
