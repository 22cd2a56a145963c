"""Describes the package to colcon."""

from setuptools import setup

setup(
    name="flockmq_ros",
    version="1.0.0",
    packages=["flockmq_ros"],
    data_files=[
        ("share/ament_index/resource_index/packages", ["resource/flockmq_ros"]),
        ("share/flockmq_ros", ["package.xml"]),
        ("share/flockmq_ros/launch", ["launch/flockmq.launch.xml"]),
    ],
    entry_points={"console_scripts": ["node = flockmq_ros.node:main"]},
)
