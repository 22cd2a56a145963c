#!/bin/sh
# Runs the test with models that scikit-learn trains and skl2onnx exports, in an environment of their own,
# .venv-sklearn, created once. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=.venv-sklearn
if ! [ -e "$environment/ready" ]; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check \
        --only-binary :all: \
        scikit-learn==1.9.1 skl2onnx==1.20.0 onnx==1.24.0 pandas==3.1.2
    touch "$environment/ready"
fi
exec .venv/bin/python -m pytest "$@" tests/agent/models/test_sklearn.py
