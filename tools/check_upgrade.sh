#!/bin/sh
# Upgrades a device from the last release to this version and back, as docs/upgrading.md says, in an environment of its own,
# .venv-upgrade. This version is a wheel made from the source distribution. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=$PWD/.venv-upgrade
if ! [ -e "$environment/ready" ]; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    install() {
        .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check --no-compile \
            -c constraints.txt "$@"
    }
    install hatchling pip
    install --no-build-isolation .  # for the dependencies
    touch "$environment/ready"
fi
rm -rf "$environment/today"
"$environment/bin/hatchling" build -t sdist -d "$environment/today"
"$environment/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
    -w "$environment/today" "$environment"/today/*.tar.gz
unset PYTHONPATH  # the environment would use it, too
export FLOCKMQ_UPGRADE="$environment"
exec .venv/bin/python -m pytest "$@" tests/release/test_upgrade.py
