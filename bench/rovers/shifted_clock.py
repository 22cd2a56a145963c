"""`python -m bench.rovers.shifted_clock NS COMMAND...`: runs a command with a monotonic clock that is NS ahead.

Devices on one machine would otherwise have the same ticks, and their packets would share more transmissions than those
of real rovers. Needs root, and has an effect from Linux 6.2 on.
"""

import ctypes
import os
import sys
from pathlib import Path
from typing import Final

_CLONE_NEWTIME: Final = 0x80

if __name__ == "__main__":
    if ctypes.CDLL(None).unshare(_CLONE_NEWTIME):
        sys.exit("this kernel has no time namespaces")
    Path("/proc/self/timens_offsets").write_text(f"monotonic 0 {int(sys.argv[1])}")
    os.execv(sys.argv[2], sys.argv[2:])
