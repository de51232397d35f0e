"""Commands, and background processes that do not outlive the test."""

import atexit
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from .waiting import TIMEOUT_S, Failure

TAIL_LINES = 15
STEP_TIMEOUT_S = 600

# Stops whatever a script has left running.
_at_exit = ExitStack()
atexit.register(_at_exit.close)


class CommandError(subprocess.CalledProcessError):
    """A command failed. `stdout` and `stderr` are text, and part of the message."""

    def __str__(self) -> str:
        return f"`{' '.join(self.cmd)}` exited with {self.returncode}: {self.stdout[-2000:]}{self.stderr}"


def attempt(*command: object, input: bytes | str = b"", **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Runs a command and captures its output, whatever its exit code. `options` are those of `subprocess.run`."""
    options.setdefault("timeout", TIMEOUT_S)
    data = input.encode() if isinstance(input, str) else input
    return subprocess.run([*map(str, command)], input=data, capture_output=True, check=False, **options)


def checked(done: subprocess.CompletedProcess[bytes]) -> bytes:
    """Returns the output of a command that has succeeded."""
    if done.returncode:
        stdout = done.stdout.decode(errors="replace")
        raise CommandError(done.returncode, done.args, stdout, done.stderr.decode(errors="replace"))
    return done.stdout


def run(*command: object, **options: Any) -> str:
    """Runs a command that must succeed, and returns its output."""
    return checked(attempt(*command, **options)).decode()


def must(*command: object, env: Mapping[str, str] | None = None, timeout_s: float = STEP_TIMEOUT_S) -> str:
    """Like `run`, for a step that may take minutes. It adds `env` to the environment, and any error is a `Failure`."""
    try:
        return run(*command, env={**os.environ, **(env or {})}, timeout=timeout_s)
    except (OSError, subprocess.SubprocessError) as error:
        raise Failure(str(error)) from error


def require(program: str, source: str) -> str:
    """Returns the path of a program. If it is missing, ends the script and names the `source` that has it."""
    return shutil.which(program) or sys.exit(f"`{program}` was not found: install {source}")


class Process:
    """A server that appends its output to `log`. A `with` block stops it, and shows the log's end after an error."""

    process: subprocess.Popen[bytes]

    def __init__(self, log: Path) -> None:
        self.log = log

    def spawn(self, *command: object, **options: Any) -> Self:
        """Starts the process. `options` are those of `subprocess.Popen`."""
        assert not self.is_running(), f"the process of {self.log} is already running"
        is_main_thread = threading.current_thread() is threading.main_thread()
        if is_main_thread and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            # By default SIGTERM would skip all cleanup.
            signal.signal(signal.SIGTERM, signal.default_int_handler)
        arguments = [*map(str, command)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
        _at_exit.callback(self.stop)
        return self

    def is_running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Signals the process, if it runs, and waits for it. One that does not end is killed, which is a failure."""
        if not self.is_running():
            return
        self.process.send_signal(how)
        # A test may have paused it.
        self.process.send_signal(signal.SIGCONT)
        try:
            self.process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise Failure(f"the process did not end after {how.name}\n{self.log_tail()}") from None

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def log_tail(self) -> str:
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        return "\n".join([f"--- {self.log.name}", *lines[-TAIL_LINES:]])

    def memory(self, field: str = "VmRSS") -> int:
        """Returns a size from the process's status, in bytes. Linux only."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) << 10 for line in lines if line.startswith(field))

    def cpu_seconds(self) -> float:
        """Returns the user and system time of the process. Linux only."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error and error is not KeyboardInterrupt:
            print(self.log_tail(), file=sys.stderr)
        self.stop()
