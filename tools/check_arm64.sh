#!/usr/bin/env bash
# Runs flockmq on an emulated Cortex-A53, with arm64 Debian of the release that apt uses here: `flockmq doctor`, then a
# device that serves clients, and adopts models that were packed on this machine: a TFLite file, an ONNX file, and a
# quantised detector, whose outputs depend on the processor. Takes 90 seconds.
# Needs `apt install qemu-user-static`, but not root: its mounts, processes, ports and the registration of the emulator
# exist in namespaces of its own, and end with it. Exits with 77 if this machine lacks something.
set -euo pipefail
cd "$(dirname "$0")/.."

export REGISTRATION=/usr/lib/binfmt.d/qemu-aarch64.conf
PYTHON=/usr/bin/python3  # Debian's, so of the same version as the emulated one

lacking() { echo "check_arm64.sh: this machine lacks $*" >&2; exit 77; }

fetch_debian() {  # into $root, through this machine's own configuration of apt
  local lists=$scratch/lists archives=$scratch/archives package
  mkdir -p "$lists/partial" "$archives/partial"
  local apt=(apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures::=arm64 -o APT::Install-Recommends=false
    -o APT::Sandbox::User="$(id -un)" -o Dir::State::Lists="$lists" -o Dir::State::status=/dev/null
    -o Dir::Cache="$scratch" -o Dir::Cache::archives="$archives")
  if ! "${apt[@]}" update || ! "${apt[@]}" install --yes --download-only python3 libstdc++6 >"$scratch/log"; then
    lacking "Debian's packages for arm64, from the sources of apt"
  fi
  for package in "$archives"/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x --no-same-owner --keep-directory-symlink -C "$root"
  done
}

fetch_flockmq() {  # with its dependencies, into $root/opt/flockmq
  local version glibc platforms=(--platform manylinux2014_aarch64)
  read -r version glibc < <("$PYTHON" -c 'import os, sys
print("%d.%d" % sys.version_info[:2], os.confstr("CS_GNU_LIBC_VERSION").split(".")[-1])')
  for ((; glibc > 17; glibc--)); do platforms+=(--platform "manylinux_2_${glibc}_aarch64"); done
  .venv/bin/pip wheel -qq --disable-pip-version-check --no-deps -w "$scratch" .
  # pip evaluates the markers of constraints.txt for the Python that it runs on.
  .venv/bin/pip --python "$PYTHON" install -qq --disable-pip-version-check --no-compile --only-binary :all: \
    "${platforms[@]}" -c constraints.txt --target "$root/opt/flockmq" "$scratch"/flockmq-*.whl
  # The emulator would take minutes. The packages' own tests are never imported.
  "$PYTHON" -m compileall -q -j 0 -x '/tests?/' "$root/opt/flockmq" "$root/usr/lib/python$version" >/dev/null || true
}

describe_processor() {  # The runtimes choose their kernels, and so their rounding, by files that the emulator lacks.
  local cores=$root/sys/devices/system/cpu name core
  mkdir -p "$cores"
  for name in possible present online; do echo 0-3 >"$cores/$name"; done
  echo 3 >"$cores/kernel_max"
  for core in 0 1 2 3; do
    printf '%s\t: %s\n' processor "$core" Features "fp asimd" "CPU implementer" 0x41 "CPU architecture" 8 "CPU part" 0xd03
    echo
  done >"$root/cpuinfo"
}

make_device() {  # in $root/device, and a package of each kind of model
  mkdir -p "$root/device/models"
  cp tests/data/models/dense.tflite "$scratch/1.tflite"
  .venv/bin/python -c 'import sys
from bench.models.onnx_file import random_dense
sys.stdout.buffer.write(random_dense(4, 2, seed=1))' >"$scratch/2.onnx"
  for file in 1.tflite 2.onnx; do
    .venv/bin/flockmq model pack "$scratch/$file" --name occupancy --version "${file%.*}" --task "a test" \
      -o "$root/device/models/${file%.*}"
  done
  .venv/bin/python -m tests.agent.engine.quantised_detector "$scratch/detect.tflite"
  .venv/bin/flockmq model pack "$scratch/detect.tflite" --name detect --version 1 --task "a test" -o "$root/device/detect"
  cat >"$root/device/device.toml" <<'TOML'
device = "emulated"
site = "here"

[broker]
port = 1883

[sensor]
factory = "flockmq.examples.parking_sensor:make"
options = { period_s = 0.5 }

[model]
name = "occupancy"
features = "flockmq.examples.occupancy_features:make"
directory = "models"
unsigned = true

[share]
models = ["detect"]
unsigned = true
TOML
}

check() {  # in the namespaces
  ip link set lo up
  mount -t proc proc "$root/proc"
  mount --bind "$root/cpuinfo" "$root/proc/cpuinfo"
  mount --bind /dev/null "$root/dev/null"
  # Before Linux 6.7 there is one registration for all namespaces, made when Debian's package is installed.
  if mount -t binfmt_misc none /proc/sys/fs/binfmt_misc 2>/dev/null; then
    cat "$REGISTRATION" >/proc/sys/fs/binfmt_misc/register
  fi
  local emulated=(env -i HOME=/root PATH=/usr/sbin:/usr/bin QEMU_CPU=cortex-a53 PYTHONPATH=/opt/flockmq
    chroot "$root" python3 -m flockmq) version
  chroot "$root" /usr/bin/python3 -c '' || lacking "a registration of the emulator: systemctl restart systemd-binfmt"
  "${emulated[@]}" doctor
  "${emulated[@]}" run --config /device/device.toml 2> >(tee "$root/device/log" >&2) &
  until .venv/bin/flockmq pub --retain home/lamp on 2>/dev/null; do
    kill -0 $!  # ends this program if the device has ended
    sleep 1
  done
  .venv/bin/flockmq sub --count 1 -W 60 home/lamp
  for version in 1 2; do
    .venv/bin/flockmq model publish "$root/device/models/$version" --wait-for 1
    .venv/bin/flockmq sub --count 1 -W 60 'flock/v1/here/inference/#'
  done
  .venv/bin/flockmq model publish "$root/device/detect" --wait-for 1
  .venv/bin/flockmq status
  kill $!
  wait $!
  if [ "$(uname -m)" != aarch64 ] && ! grep -q "detect version 1: the sample's output differs" "$root/device/log"; then
    echo "check_arm64.sh: the detector gives the same outputs on both processors, so it proves nothing" >&2
    exit 1
  fi
}
export -f check lacking

[ -e "$REGISTRATION" ] || lacking "an emulator: apt install qemu-user-static"
namespaces=(unshare --user --map-root-user --mount --pid --fork --kill-child --net)
"${namespaces[@]}" true || lacking "user namespaces"
scratch=$(mktemp -d) inside=
end_all() {
  if [ -n "$inside" ]; then { kill -KILL "$inside"; wait "$inside"; } 2>/dev/null || true; fi  # it ignores SIGTERM
  rm -rf "$scratch"
}
trap end_all EXIT
export root=$scratch/root
mkdir -p "$root"/{dev,proc,tmp}
touch "$root/dev/null"
fetch_debian
.venv/bin/pip download -qq --disable-pip-version-check --no-deps -d "$scratch" hatchling ||
  lacking "a registry of Python packages"
fetch_flockmq
describe_processor
make_device
"${namespaces[@]}" bash -euo pipefail -c check &
inside=$!
wait "$inside"
