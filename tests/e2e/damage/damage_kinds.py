"""Every kind of file in a data directory, and every kind of damage. docs/guides/damage.md describes both."""

import os
import random
import re
from collections.abc import Callable
from pathlib import Path

HASH = "[0-9a-f]{64}"
SECONDARY = rf"stores/\.{HASH}/"
MIRRORED = f"mirrored/{HASH}/"
APP = "apps/shop/"
REPLICA = APP + "database/[^/]+/"
REPLICA_STATE = (
    "anew|applied|before-loss|closed|created|instance|lent|offline|ownership|promised|recovered|unlogged|unsynced"
)

# The files that are damaged, each as a pattern for its path.
KINDS = {
    "key": r"identity\.key",
    "key-spare": "spare/identity",
    "instance": "instance",
    "sources": "sources",
    "log": r"log\.redb",
    "wal": r"log\.wal",
    "index": r"log\.image",
    "blob": f"content/{HASH}",
    "blob-hashes": rf"content/{HASH}\.groups",
    "journal": r"journal/[^/]+\.journal",
    "journal-seal": r"journal\.seal",
    "registry-snapshot": r"journal/[^/]+\.snapshot",
    "store-list": r"stores/\.opened",
    "store-instance": SECONDARY + "instance",
    "store-sources": SECONDARY + "sources",
    "store-log": SECONDARY + r"log\.redb",
    "store-wal": SECONDARY + r"log\.wal",
    "store-blob": SECONDARY + f"content/{HASH}",
    "reception-log": r"reception/log\.redb",
    "reception-spare": r"reception/spare/log\.redb",
    "mirror-tokens": "reception/tokens",
    "mirrored-founding": MIRRORED + "founding",
    "mirrored-log": MIRRORED + r"log\.redb",
    "mirrored-inventory": MIRRORED + "(inventory|blob-bytes)",
    "mirrored-blob": MIRRORED + rf"content/{HASH}(\.groups)?",
    "rollout-log": r"rollout/log\.redb",
    "rollout-spare": r"rollout/spare/log\.redb",
    "rollout-file": "rollout/(artifacts|previous|certificates|output)/[^/]+",
    "audit": r"audit/[-0-9]+\.jsonl",
    "address": "address",
    "backup-status": r"backup\.json",
    "services": r"services\.json",
    "peer-keys": "peer-keys",
    "scrub-status": r"scrub\.json",
    "spare": "spare/(?!identity$)[^/]+",
    "database": APP + r"files/main\.db",
    "database-wal": APP + r"files/main\.db-wal",
    "upload": APP + r"files/uploads/[^/]+",
    "files-memo": APP + r"files\.memo",
    "file-archive": APP + r"files/\.file-archive/archive\.db(-wal)?",
    "replica-log": REPLICA + r"log\.(redb|wal)",
    "replica-state": REPLICA + f"({REPLICA_STATE})",
    "history": APP + "past/.+",
}

# The files that are known but not damaged: they are temporary, have no contents that the node reads, are set aside,
# or are handled by the same code as one of the kinds.
OTHERS = [
    r"(.*/)?[^/]+\.(new|tmp|part|image-new)",
    r"(.*/)?log\.(creating|unsynced|rebuild|damaged|salvage/.+)",
    REPLICA + "(restored|old-copy|last-path)",
    r"(.*/)?content/new-\d+",
    r"(reception|rollout)/(spare/)?log\.wal",
    f"({SECONDARY}|{MIRRORED})" + r"log\.image",
    SECONDARY + rf"(content/{HASH}\.groups|closed|old-journal)",
    r"damaged/[^/]+|journal\.damaged-\d+/.+|backup-tmp-.+",
    r"old-journal|journal\.started|restored|enrolling|founded|unnamed",
    APP
    + r"(lock|(jobs/[^/]+/)?output(\.1)?|artifacts/.+|secrets/.+|group|quarantine/.+|.+\.aside-.+|.+\.log-of-before|.+-shm)",
    REPLICA + r"(staged|log\.image|[^/]+\.ltx)",
]


def files_in(data: Path) -> list[str]:
    """Returns the regular files in a data directory."""
    paths = (Path(folder, name) for folder, _, names in os.walk(data) for name in names)
    return sorted(str(path.relative_to(data)) for path in paths if path.is_file() and not path.is_symlink())


def files_of(kind: str, data: Path) -> list[str]:
    return [name for name in files_in(data) if re.fullmatch(KINDS[kind], name) and not is_other(name)]


def is_other(name: str) -> bool:
    return any(re.fullmatch(pattern, name) for pattern in OTHERS)


def unknown_files(data: Path) -> list[str]:
    known = [*KINDS.values(), *OTHERS]
    return [name for name in files_in(data) if not any(re.fullmatch(pattern, name) for pattern in known)]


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
