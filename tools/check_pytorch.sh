#!/bin/sh
# Follows docs/guide/steer.md with its training script, deploy/car/train.py. PyTorch gets an environment of its own,
# .venv-pytorch, created once; a build for CUDA takes several GB. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=.venv-pytorch
if ! [ -e "$environment/ready" ]; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check \
        --only-binary :all: \
        torch==2.13.0 onnx==1.24.0 onnxscript==0.7.2
    touch "$environment/ready"
fi
export TORCH_PYTHON="$PWD/$environment/bin/python"
exec .venv/bin/python -m pytest "$@" -k pytorch tests/project/docs/guide/test_steer.py
