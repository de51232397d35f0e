"""The declared kinds of file in a data directory, and every kind of damage. See docs/guides/damage.md."""

import os
import random
import re
from collections.abc import Callable
from pathlib import Path

from quorate_harness.data_directory import ROWS, matches

# The files that are damaged, each as a pattern for its path.
KINDS = {kind: pattern for row in ROWS for kind, pattern in row.damage.items()}
# These may be among such files, as a temporary one is in a history.
UNDAMAGED = [pattern for row in ROWS if not row.damage for pattern in row.patterns()]


def files_in(data: Path) -> list[str]:
    """Returns the regular files in a data directory."""
    paths = (Path(folder, name) for folder, _, names in os.walk(data) for name in names)
    return sorted(str(path.relative_to(data)) for path in paths if path.is_file() and not path.is_symlink())


def files_of(kind: str, data: Path) -> list[str]:
    names = [name for name in files_in(data) if matches(KINDS[kind], name)]
    return [name for name in names if not any(matches(pattern, name) for pattern in UNDAMAGED)]


def unknown_files(data: Path) -> list[str]:
    declared = [pattern for row in ROWS for pattern in row.patterns()]
    return [name for name in files_in(data) if not any(matches(pattern, name) for pattern in declared)]


def overwrite(path: Path, contents: bytes) -> None:
    """Changes a file as a disk would: it stays the same file, with the same modification time."""
    before = path.stat()
    with path.open("r+b") as file:
        file.write(contents)
        file.truncate()
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def flip(path: Path, _: bytes, dice: random.Random) -> None:
    """Flips one bit of a byte that is in use."""
    before = path.stat()
    with path.open("r+b") as file:
        contents = file.read()
        if used := [match.span() for match in re.finditer(rb"[^\0]+", contents)]:
            at = dice.randrange(*dice.choices(used, [end - start for start, end in used])[0])
            file.seek(at)
            file.write(bytes([contents[at] ^ 1 << dice.randrange(8)]))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def truncate(path: Path, _: bytes, dice: random.Random) -> None:
    os.truncate(path, int(len(path.read_bytes().rstrip(b"\0")) * dice.choice([0, 0.5, 0.95])))


def make_unreadable(path: Path, _: bytes, __: random.Random) -> None:
    """Root reads a file whatever its mode, but reading a directory fails for everyone."""
    path.unlink()
    path.mkdir()


# Each gets the file, its contents before the latest writes, and a random source.
DAMAGES: dict[str, Callable[[Path, bytes, random.Random], None]] = {
    "flipped": flip,
    "truncated": truncate,
    "zeroed": lambda path, *_: overwrite(path, bytes(path.stat().st_size)),
    "deleted": lambda path, *_: path.unlink(),
    "older": lambda path, older, _: overwrite(path, older),
    "unreadable": make_unreadable,
}
