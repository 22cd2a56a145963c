"""Makes a Python on Linux look like one on macOS or Windows, by removing what these lack."""

import os

_MAC = """
import asyncio, ctypes.util, fcntl, os, socket, sys, sysconfig, time, urllib.request, uuid
import ifaddr, psutil  # like the modules above, they choose their code for the real system
sysconfig.get_config_vars()
for module, names in {
    os: "fdatasync posix_fallocate memfd_create eventfd pidfd_open sched_getaffinity sched_setscheduler",
    time: "CLOCK_BOOTTIME",
    fcntl: "F_SETPIPE_SZ",
    socket: "TCP_INFO TCP_QUICKACK TCP_KEEPIDLE MSG_CMSG_CLOEXEC",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
if hasattr(os, "process_cpu_count"):  # from Python 3.13 on; it uses sched_getaffinity on Linux
    os.process_cpu_count = os.cpu_count

def symbol(library, name, find=ctypes.CDLL.__getitem__):
    if name in {"memfd_create", "adjtimex", "mallopt", "malloc_trim"}:
        raise AttributeError(f"dlsym(RTLD_DEFAULT, {name}): symbol not found")
    return find(library, name)

def hide_kernel_files(event, arguments):
    if event == "open" and str(arguments[0]).startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(2, "No such file or directory", str(arguments[0]))

ctypes.CDLL.__getitem__, sys.platform = symbol, "darwin"
sys.addaudithook(hide_kernel_files)
"""
_WINDOWS = """
import sys
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))
sys.platform = "win32"
"""


def environment_of(system, folder):
    """Return an environment in which Python is that of "mac" or "windows". It uses a new folder below `folder`."""
    (site := folder / system).mkdir()
    (site / "sitecustomize.py").write_text({"mac": _MAC, "windows": _WINDOWS}[system])
    paths = filter(None, [str(site), os.environ.get("PYTHONPATH")])
    return os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
