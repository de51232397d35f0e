#!/usr/bin/env python3
"""Measures applications against their performance targets, and against keepalived and Litestream.

    cargo xtask python tests/bench/compare/applications/targets.py BINARY [--only NAME] [--rounds N] [--megabytes N]

| NAME | measures |
|---|---|
| death, keepalived | a dead machine until the next answer |
| resume | the outage when a former holder of the virtual IP resumes after a pause |
| move | the outage during `app move` |
| commit | a commit that waits for its copies, beside one without Quorate and the round trip |
| lag, litestream | how far a copy is behind if commits do not wait for it, and what `kill -9` loses then |
| rejoin | bytes and time until a machine with a commit of its own is a copy again |
| ring | partitions that move, and how long they have no owner |
| services | a service's change until every node shows it |

It prints a table in Markdown. It ends with 1 if something could not be measured; an aim that is missed is only marked.
The p99 of fewer than a hundred times is the longest of them. Take a `dist` build and a quiet machine.

Machines are network namespaces on a bridge, so it needs root and `ip`. They share the cores and one disk, of which
`rejoin` takes about ten times the database. Litestream is installed into `target/compare-applications`. The last run's
logs are in `target/machines`. keepalived is the system's, and is left out if there is none.
"""

import argparse
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from copies import commit, lag, litestream, rejoin
from discovery import services
from measurement import Rows, Settings
from partitions import ring
from quorate_harness import Failure
from quorate_harness.figures import progress
from quorate_harness.machines import prepare
from takeovers import death, keepalived, planned_move, resume

MEASUREMENTS: dict[str, Callable[[Settings], Rows]] = {
    "death": death,
    "keepalived": keepalived,
    "resume": resume,
    "move": planned_move,
    "commit": commit,
    "lag": lag,
    "litestream": litestream,
    "rejoin": rejoin,
    "ring": ring,
    "services": services,
}
VERDICTS = {None: "", True: "yes", False: "**no**"}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--only", choices=MEASUREMENTS, action="append", metavar="NAME", help="may be given again")
    parser.add_argument("--rounds", type=int, default=4, metavar="N", help="of each fault and move (default: 4)")
    parser.add_argument("--megabytes", type=int, default=1000, metavar="N", help="of `rejoin` (default: 1000)")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.megabytes < 1 or not arguments.binary.is_file():
        parser.error("it takes the path of a binary, and numbers of 1 or more")
    prepare()
    settings = Settings(arguments.binary.resolve(), arguments.rounds, arguments.megabytes)
    lines, failed = ["| what | measured | aim | reached |", "|---|---|---|---|"], False
    try:
        for name in arguments.only or MEASUREMENTS:
            started = time.monotonic()
            try:
                # Close the generator even on Ctrl-C, because that tears down its machines.
                with closing(MEASUREMENTS[name](settings)) as rows:
                    for row in rows:
                        lines.append(f"| {row.what} | {row.measured} | {row.aim} | {VERDICTS[row.met]} |")
            except Failure as failure:
                failed = True
                progress(f"{name}: {failure}")
                lines.append(f"| {name} | could not be measured | | {VERDICTS[False]} |")
            progress(f"{name} took {time.monotonic() - started:.0f} s")
    finally:
        print("\n".join(lines))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
