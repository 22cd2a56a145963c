#!/bin/sh
# Runs the test with Triton's own client, which needs an older protobuf than flockmq's tests and so has its own
# environment, .venv-triton, created once. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=.venv-triton
if ! [ -e "$environment/ready" ]; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check \
        --only-binary :all: \
        "tritonclient[http,grpc]==${TRITONCLIENT:-2.75.0}"
    touch "$environment/ready"
fi
exec .venv/bin/python -m pytest "$@" tests/features/inference_server/test_tritonclient.py
