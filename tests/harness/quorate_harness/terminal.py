"""A program on a pseudo-terminal, as a person uses it."""

import os
import select
import subprocess
import termios
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

TIMEOUT_S = 60


class Terminal:
    def __init__(self, words: Sequence[str | Path], env: Mapping[str, str] | None = None) -> None:
        self._own, self._programs = os.openpty()
        self.resize(30, 100)
        self._usual = termios.tcgetattr(self._programs)
        self._unread = b""
        end = self._programs
        self.process = subprocess.Popen(["setsid", "--ctty", *words], env=env, stdin=end, stdout=end, stderr=end)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._own)
        os.close(self._programs)

    def resize(self, rows: int, columns: int) -> None:
        termios.tcsetwinsize(self._own, (rows, columns))

    def type(self, keys: bytes) -> None:
        os.write(self._own, keys)

    def expect(self, text: bytes) -> bytes:
        """Reads up to the end of `text`, and returns what came before it."""
        while text not in self._unread:
            if not select.select([self._own], [], [], TIMEOUT_S)[0]:
                raise AssertionError(f"{text!r} did not appear after {self._unread!r}")
            self._unread += os.read(self._own, 1 << 16)
        before, self._unread = self._unread.split(text, 1)
        return before

    def check_shell(self) -> None:
        """Checks that the program is a shell with a terminal of its own, and ends it."""
        # Keys that are typed earlier would be interpreted by this terminal.
        while termios.tcgetattr(self._programs) == self._usual and self.process.poll() is None:
            time.sleep(0.05)
        self.type(b"until [ \"$(stty size)\" = '30 100' ]; do sleep 0.1; done; echo si''zed\n")
        self.expect(b"sized")
        self.resize(40, 120)
        self.type(b"until [ \"$(stty size)\" = '40 120' ]; do sleep 0.1; done; echo re''sized\n")
        self.expect(b"resized")
        self.type(b"sh -c 'echo sle\"\"eping; exec sleep 600'\n")
        self.expect(b"sleeping")
        self.type(b"\x03")
        self.expect(b"^C")
        self.type(b"echo rea''dy; od -An -tx1\n")
        self.expect(b"ready")
        self.type(b"\xffS\xff\n\x04")
        self.expect(b"ff 53 ff 0a")
        self.type(b"sh -c 'sleep 600 &'; exit 7\n")
        if (code := self.process.wait(TIMEOUT_S)) != 7:
            raise AssertionError(f"the shell's exit code is {code}")
        if termios.tcgetattr(self._programs) != self._usual:
            raise AssertionError("the terminal's settings were not restored")
