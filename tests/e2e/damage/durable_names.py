"""Traces a node's system calls, and checks that a file which it fsyncs also has a durable name.

A killed process loses nothing that the kernel has, so no test with real processes notices a missing fsync of a
directory. The simulator does, but its disks stand in for the code that makes these calls.
"""

import argparse
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from damage_site import Site

CALLS = "openat,openat2,rename,renameat,renameat2,fsync,fdatasync"
# A thread may fsync this many other files before the directory.
MAX_OTHER_FSYNCS = 4
# Each kind of name that the trace must have seen, so that the check cannot pass by seeing nothing.
EXPECTED = [r"/database/main/replica$", r"/past/main/"]
EXPECTED_WITH_VOLUME = [r"/undo"]
VOLUME_APP = """name = "notes"
run = ["/bin/sh", "-c", "while date > $QUORATE_VOLUME_DATA/now; do sync $QUORATE_VOLUME_DATA/now; sleep 0.2; done"]
ttl = "10s"
volume.data = { path = "data", size = "64MiB" }
"""


@dataclass(frozen=True)
class Call:
    name: str
    path: Path
    source: Path | None = None


def read_calls(trace: Path) -> Iterator[Call]:
    """Returns one thread's successful calls: `create`, `rename` and `fsync`."""
    descriptors: dict[str, str] = {}

    def resolve(directory: str, name: str) -> Path:
        # The node reaches a program's files through the descriptor of their directory.
        return Path(directory, re.sub(r"^/proc/self/fd/(\d+)", lambda it: descriptors.get(it[1], it[0]), name))

    for line in trace.read_text(errors="replace").splitlines():
        if opened := re.search(r"^openat2?\(.*\) = (\d+)<(.*)>", line):
            descriptors[opened[1]] = opened[2]
            if "O_CREAT" in line:
                yield Call("create", Path(opened[2]))
        elif synced := re.search(r"^f(?:data)?sync\(\d+<(.*)>\) += 0", line):
            yield Call("fsync", Path(synced[1]))
        elif line.startswith("rename") and line.endswith("= 0"):
            source, target = (resolve(*it) for it in re.findall(r'(?:<([^>]*)>, )?"([^"]*)"', line))
            yield Call("rename", target, source)


def new_names(calls: list[Call], known: set[Path]) -> Iterator[tuple[Path, bool]]:
    """Returns each new name of a file that is fsynced, and whether its directory is fsynced too."""
    synced: set[Path] = set()
    for at, call in enumerate(calls):
        later = calls[at + 1 :]
        if call.name == "fsync":
            synced.add(call.path)
            continue
        is_draft = any(it.source == call.path for it in later)
        is_new = call.name == "create" and call.path not in known and not is_draft
        known.add(call.path)
        if is_new and Call("fsync", call.path) in later:
            before_fsync = later.index(Call("fsync", call.path))
        elif call.source in synced:
            synced.discard(call.source)
            before_fsync = 0
        else:
            continue
        fsyncs = [it for it in later[before_fsync:] if it.name == "fsync"][: MAX_OTHER_FSYNCS + 1]
        is_durable = Call("fsync", call.path.parent) in later[:before_fsync] + fsyncs
        # The trace may have ended in between.
        if is_durable or len(fsyncs) > MAX_OTHER_FSYNCS:
            yield call.path, is_durable


def exercise(site: Site) -> None:
    node = site.nodes[0]
    for _ in range(2):
        site.write()
        site.switch_over(node)
        # Restore points are ten seconds apart.
        time.sleep(11)
    site.do(node, "app", "stop", "shop")
    site.do(node, "app", "restore", "shop", "--at", "12s", "--yes")
    site.do(node, "app", "start", "shop")
    site.write()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--volume", action="store_true", help="also trace a volume, which needs root and FUSE")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        site = Site(options.binary.resolve(), Path(directory), cleanup)
        site.build()
        node = site.nodes[0]
        known = set(node.data.rglob("*"))
        output = ["-ff", "-o", f"{directory}/trace", "--detach-on=execve"]
        tracer = subprocess.Popen(["strace", "-qq", "-y", "-e", CALLS, *output, "-p", str(node.process.pid)])
        cleanup.callback(tracer.kill)
        if options.volume:
            (site.root / "notes.toml").write_text(VOLUME_APP)
            site.do(node, "app", "apply", site.root / "notes.toml")
            # A node that is killed leaves its volume mounted.
            cleanup.callback(site.do, node, "app", "stop", "notes")
        exercise(site)
        tracer.terminate()
        tracer.wait()
        names: defaultdict[str, list[bool]] = defaultdict(list)
        for trace in Path(directory).glob("trace.*"):
            for path, is_durable in new_names(list(read_calls(trace)), known):
                names[str(path).removeprefix(str(node.data))].append(is_durable)
    problems = [f"{name} is fsynced, but its directory is not" for name, it in sorted(names.items()) if not all(it)]
    for pattern in EXPECTED + EXPECTED_WITH_VOLUME * options.volume:
        if not any(re.search(pattern, name) for name in names):
            problems.append(f"the trace has no file that matches {pattern}")
    print("\n".join(problems) or f"{sum(map(len, names.values()))} new names of {len(names)} files are durable")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
