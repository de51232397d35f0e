"""Linux namespaces, for this thread or for a command. They need root."""

import ctypes
import os
import shlex
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from .process import run
from .waiting import Failure

CLONE_NEWNS = 0x00020000
CLONE_NEWNET = 0x40000000
OWN_NETWORK = "/proc/thread-self/ns/net"
# Python has `os.unshare` and `os.setns` only from 3.12.
_LIBC = ctypes.CDLL(None, use_errno=True)


def _check(result: int, action: str) -> None:
    if result != 0:
        raise Failure(f"cannot {action} a namespace: {os.strerror(ctypes.get_errno())}")


def enter_namespace(descriptor: int) -> None:
    """Moves this thread into a namespace of any kind."""
    _check(_LIBC.setns(descriptor, 0), "enter")


@contextmanager
def _restoring_network() -> Iterator[None]:
    before = os.open(OWN_NETWORK, os.O_RDONLY)
    try:
        yield
    finally:
        enter_namespace(before)
        os.close(before)


def new_network() -> int:
    """Returns the descriptor of an empty network namespace, which exists while that is open or a process is in it."""
    with _restoring_network():
        _check(_LIBC.unshare(CLONE_NEWNET), "create")
        return os.open(OWN_NETWORK, os.O_RDONLY)


@contextmanager
def in_network(descriptor: int) -> Iterator[None]:
    """Enters a network namespace for the sockets, threads and processes that this thread creates."""
    with _restoring_network():
        enter_namespace(descriptor)
        yield


def isolate_mounts() -> None:
    """Gives this process its own mounts, so that none outlives it. Call it before any thread starts."""
    _check(_LIBC.unshare(CLONE_NEWNS), "create")
    run("mount", "--make-rprivate", "/")


def _hide_command(directory: str) -> list[str]:
    mode = stat.S_IMODE(os.stat(directory).st_mode)
    return ["mount", "--types", "tmpfs", "--options", f"mode={mode:o}", "none", directory]


@contextmanager
def hidden(directory: str) -> Iterator[None]:
    """Covers a directory with an empty one. Call `isolate_mounts` first."""
    run(*_hide_command(directory))
    try:
        yield
    finally:
        run("umount", "--lazy", directory)


def sandbox(*kinds: str, hide: Iterable[str] = (), setup: Iterable[str] = ()) -> list[str]:
    """Returns the prefix that gives a command its own mounts and processes, which all end with it.

    `kinds` are further namespaces, as `unshare` names them. With "net" there is only loopback. The directories in
    `hide` appear empty. `setup` are lines of a shell script, which runs before the command.
    """
    script = ["set -e", *(shlex.join(_hide_command(it)) for it in hide if os.path.isdir(it))]
    if "net" in kinds:
        script.append("ip link set lo up")
    # The shell remains process 1, to reap orphans such as the shims of containers.
    script += [*setup, '"$@"', "exit"]

    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", *(f"--{it}" for it in kinds)]
    return [*unshare, "bash", "-c", "\n".join(script), "sandbox"]


def enter_command(unshare_pid: int) -> list[str]:
    """Returns the prefix that runs a command in all namespaces of the child of an `unshare --fork`."""
    first = Path(f"/proc/{unshare_pid}/task/{unshare_pid}/children").read_text().strip()
    return ["nsenter", "--all", "--target", first]
