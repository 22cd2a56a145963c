"""Copies, restores and replaces the disks of a `LocalFleet`."""

import asyncio
import shutil

QUIET_S = 25
"""Virtual seconds within which all repairs are done."""


async def quiet():
    await asyncio.sleep(QUIET_S)


async def copy_disk(fleet, name, image):
    await fleet.kill(name)
    shutil.copytree(fleet._state(name), image)
    await fleet.restart(name)


async def replace_disk(fleet, name, image=None, *, beside=()):
    """Start a device from an image or an empty disk, cut off from all but the devices `beside` it."""
    await fleet.kill(name)
    shutil.rmtree(fleet._state(name))
    if image is not None:
        shutil.copytree(image, fleet._state(name))
    fleet.cut(name, *beside)
    await fleet.restart(name)
