"""Runs a program in a terminal of its own."""

import contextlib
import fcntl
import os
import pty
import select
import struct
import subprocess
import sys
import termios
import time

from tests.support.program import DEADLINE_S

TAKES_THE_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.argv[1], sys.argv[1:])
"""


class Terminal:
    """A pseudo-terminal with a program in it."""

    def __init__(self, process, user, program):
        self.process = process
        self._user = user
        self._program = program
        """The program's side; open here too, so that its settings can be read after the program."""
        self.output = ""

    def read_until(self, text):
        """Read until the program has written a text; return what is new, up to the text."""
        start, give_up_s = len(self.output), time.monotonic() + DEADLINE_S
        while text not in self.output[start:]:
            left_s = max(0.0, give_up_s - time.monotonic())
            assert select.select([self._user], [], [], left_s)[0], self.output
            self.output += os.read(self._user, 65_536).decode()
        return self.output[start:]

    def write(self, keys):
        """Press keys."""
        os.write(self._user, keys)

    def resize(self, lines, columns):
        """Change the size, as a window does; the program gets a signal."""
        fcntl.ioctl(self._user, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))

    def settings(self):
        """Return the terminal's settings, such as whether it shows what is typed."""
        return termios.tcgetattr(self._program)


@contextlib.contextmanager
def in_terminal(command, lines=24, columns=80):
    """Start a program in a new terminal, and end it afterwards."""
    user, program = pty.openpty()
    terminal = None
    try:
        fcntl.ioctl(user, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))
        process = subprocess.Popen(
            [sys.executable, "-c", TAKES_THE_TERMINAL, *map(str, command)],
            stdin=program, stdout=program, stderr=program, start_new_session=True,
            env=os.environ | {"TERM": "xterm-256color"},
        )  # fmt: skip
        terminal = Terminal(process, user, program)
        yield terminal
    finally:
        if terminal is not None:
            terminal.process.kill()
            terminal.process.wait()
        os.close(user)
        os.close(program)
