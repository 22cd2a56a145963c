#!/bin/sh
# Follows docs/guide/steer.md and docs/guide/train.md with their training scripts. PyTorch gets an environment of its
# own, .venv-pytorch, created again when its packages change; a build for CUDA takes several GB. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=.venv-pytorch
packages=$(cat "$0" constraints.txt | cksum)
if [ "$(cat "$environment/ready" 2>/dev/null)" != "$packages" ]; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    # SuperSuit needs tinyscaler, which has no wheel for the newest Python, and so needs a C compiler.
    .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check \
        --only-binary :all: --no-binary tinyscaler --constraint constraints.txt --editable '.[train]' \
        torch==2.13.0 onnx==1.24.0 onnxscript==0.7.2 tqdm \
        stable-baselines3==2.9.2 supersuit==3.11.0 tinyscaler==1.2.8
    echo "$packages" > "$environment/ready"
fi
export TORCH_PYTHON="$PWD/$environment/bin/python"
exec .venv/bin/python -m pytest "$@" -k pytorch tests/project/docs/guide/test_steer.py tests/project/docs/guide/test_train.py
