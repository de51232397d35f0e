"""A disk whose fsync takes a chosen time: ext4 on a loop device, whose image is a FUSE file in memory. Needs root.

The kernel's own means (dm-delay, null_blk) are often not built. A single file needs so little of the FUSE protocol
that this speaks it directly, without libfuse.

The delay is in the device's cache flush, and the kernel issues one flush at a time. So an fsync that starts during
another one waits for it, as on a disk with a volatile cache. On network storage, the two could overlap.
"""

import errno
import mmap
import multiprocessing
import os
import signal
import stat
import statistics
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from enum import IntEnum
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

from quorate_harness import run

IMAGE_BYTES = 1 << 30
MAX_WRITE_BYTES = 128 << 10
PROTOCOL_VERSION = (7, 26)
BIG_WRITES = 1 << 5
ATTRIBUTES_VALID_S = 3600
# The layouts of <linux/fuse.h>, with padding in place of the fields that are not used here.
REQUEST = struct.Struct("=4xIQ24x")
RANGE = struct.Struct("=8xQI20x")
REPLY = struct.Struct("=IiQ")
INIT_REPLY = struct.Struct("=II4xI4xI40x")
ATTRIBUTES_REPLY = struct.Struct("=Q8xQQ44xII20x")
OPEN_REPLY = bytes(16)
WRITE_REPLY = struct.Struct("=I4x")
PROBES = 100


class Opcode(IntEnum):
    FORGET = 2
    GETATTR = 3
    SETATTR = 4
    OPEN = 14
    READ = 15
    WRITE = 16
    FSYNC = 20
    INIT = 26
    INTERRUPT = 36


def answer(opcode: int, body: bytes, image: mmap.mmap, delay_s: float) -> bytes | None:
    """Returns the reply to a request, or `None` if the operation is not supported."""
    match opcode:
        case Opcode.INIT:
            return INIT_REPLY.pack(*PROTOCOL_VERSION, BIG_WRITES, MAX_WRITE_BYTES)
        case Opcode.GETATTR | Opcode.SETATTR:
            return ATTRIBUTES_REPLY.pack(ATTRIBUTES_VALID_S, 1, len(image), stat.S_IFREG | 0o600, 1)
        case Opcode.OPEN:
            return OPEN_REPLY
        case Opcode.READ:
            offset, size = RANGE.unpack_from(body)
            return image[offset : offset + size]
        case Opcode.WRITE:
            offset, size = RANGE.unpack_from(body)
            image[offset : offset + size] = body[RANGE.size :]
            return WRITE_REPLY.pack(size)
        case Opcode.FSYNC:
            time.sleep(delay_s)
            return b""
    return None


def serve(device: int, delay_s: "Synchronized[float]") -> None:
    """Serves the image until it is unmounted."""
    # After Ctrl-C, the disk must work until the nodes have stopped.
    os.setsid()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    image = mmap.mmap(-1, IMAGE_BYTES)
    while True:
        try:
            request = os.read(device, MAX_WRITE_BYTES + mmap.PAGESIZE)
        except OSError as error:
            if error.errno in (errno.ENODEV, errno.ECONNABORTED):
                return
            raise
        opcode, unique = REQUEST.unpack_from(request)
        if opcode in (Opcode.FORGET, Opcode.INTERRUPT):
            continue
        reply = answer(opcode, request[REQUEST.size :], image, delay_s.value)
        status = -errno.ENOSYS if reply is None else 0
        payload = reply or b""
        os.write(device, REPLY.pack(REPLY.size + len(payload), status, unique) + payload)


def fsync_seconds(directory: Path) -> float:
    """Returns the median time to overwrite a page and fsync it."""
    took = []
    probe = directory / "probe"
    with probe.open("wb") as file:
        for _ in range(PROBES):
            started = time.perf_counter()
            os.pwrite(file.fileno(), bytes(mmap.PAGESIZE), 0)
            os.fsync(file.fileno())
            took.append(time.perf_counter() - started)
    probe.unlink()
    return statistics.median(took)


@contextmanager
def delayed_disk(directory: Path, fsync_s: float) -> Iterator[Path]:
    """Mounts a new disk at `directory`."""
    image = directory.with_suffix(".image")
    image.touch()
    directory.mkdir()
    context = multiprocessing.get_context("fork")
    delay_s = context.Value("d", 0.0)
    with ExitStack() as cleanup:
        # Only the server keeps the device open, so that requests fail instead of hanging if it dies.
        with open("/dev/fuse", "r+b", buffering=0) as device:
            options = f"fd={device.fileno()},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
            run("mount", "--internal-only", "-t", "fuse", "-o", options, "delayed", image, pass_fds=[device.fileno()])
            cleanup.callback(run, "umount", "--lazy", image)
            context.Process(target=serve, args=(device.fileno(), delay_s), daemon=True).start()
        # With a journal, an fsync would flush the device once or twice, depending on what has changed.
        run("mkfs.ext4", "-q", "-b", mmap.PAGESIZE, "-O", "^has_journal", "-E", "nodiscard", image)
        run("mount", "-o", "loop,noinit_itable", image, directory)
        cleanup.callback(run, "umount", "--lazy", directory)
        # The loop device and FUSE take time too, and more of it after a sleep.
        for _ in range(3):
            delay_s.value = max(0, delay_s.value + fsync_s - fsync_seconds(directory))
        yield directory
