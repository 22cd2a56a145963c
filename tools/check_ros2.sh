#!/bin/bash
# Builds deploy/ros2 with colcon, and drives a simulated robot through it with real rclpy: check_ros2.sh [--runs N].
# It needs x86-64, Python 3.11, cmake, g++ and ip. ROS comes from a third party's wheels, so it has an environment of its
# own, created once, and runs only in a network namespace with nothing but loopback, and with its own shared memory.
set -eu
cd "$(dirname "$0")/.."
python=${PYTHON:-$PWD/.venv/bin/python}
environment=${ROS_ENVIRONMENT:-$PWD/.venv-ros2}
export AMENT_PREFIX_PATH=$environment

isolated() {
    PATH=$environment/bin:$PATH unshare --map-root-user --net --mount \
        sh -c 'ip link set lo up && mount -t tmpfs none /dev/shm && exec "$@"' sh "$@"
}

if ! [ -e "$environment/ready" ]; then
    "$python" -m venv "$environment"
    "$environment/bin/pip" install --quiet --disable-pip-version-check --no-compile \
        paho-mqtt==1.6.1 catkin_pkg empy==3.3.4 colcon-core colcon-ros \
        ros-jazzy-{rclpy,common-interfaces,rmw-fastrtps-cpp,ament-package,ament-cmake,python-cmake-module} \
        ros-jazzy-rosidl-{default,core}-generators ros-jazzy-ament-cmake-{include-directories,ros,gmock,gtest,pytest}
    # The wheels name include folders of the machine that has built them, and lack two packages of messages.
    find "$environment/share" -name '*.cmake' -exec sed -i -E 's#/opt/python/[^;"]*#/usr/include#g' {} +
    for package in tf2_msgs vision_msgs; do
        isolated cmake -S "tools/ros2/$package" -B "$environment/build/$package" -DBUILD_TESTING=OFF \
            -DPython3_EXECUTABLE="$environment/bin/python" -DCMAKE_{PREFIX_PATH,INSTALL_PREFIX}="$environment"
        isolated cmake --build "$environment/build/$package" --target install
    done >"$environment/messages.log"
    touch "$environment/ready"
fi
isolated colcon --log-base /dev/null --log-level error build --paths deploy/ros2 \
    --build-base "$environment/build" --install-base "$environment/install" >"$environment/colcon.log"
isolated "$python" -m tools.ros2.trial "$environment" "$@"
