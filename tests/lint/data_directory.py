"""Checks what is derived from the declaration of the data directory, or with `--write` updates it."""

import argparse
import re
import sys
from pathlib import Path

from quorate_harness.data_directory import DECLARATION, RESERVED, ROWS, TABLES, WILDCARD, Row, expand

PAGE = Path("docs/reference/data-directory.md")
OWN_FILES = Path("runtime-tokio/platform/src/own_files.rs")
FILE_ARCHIVE = Path("runtime-tokio/daemon/replication/files/src/config.rs")
SCRUBBER = Path("runtime-tokio/src/scrub/state_files.rs")
HEADER = ["file", "contents", "checksum", "other copies", "on damage", "in a backup"]
# The page names these directories once, above their tables.
DIRECTORIES = {"applications": "apps/NAME/"}


def table(name: str) -> str:
    def cells(row: Row) -> list[str]:
        paths = [it.removeprefix(DIRECTORIES.get(name, "")) for pattern in row.paths for it in shown(pattern)]
        return [", ".join(f"`{it}`" for it in paths), row.what, row.checksum, row.copies, row.repair, row.backup]

    lines = ["| " + " | ".join(it) + " |" for it in [HEADER, *map(cells, TABLES[name])]]
    return "\n".join([lines[0], "|---" * len(HEADER) + "|", *lines[1:]])


def shown(pattern: str) -> list[str]:
    """Lists the alternatives for a file's name, so that a long cell can wrap. Only the first has the directory."""
    directory, slash, name = pattern.rpartition("/")
    first, *others = expand(name)
    return [it.replace("/**", "/").replace("**", "*") for it in [directory + slash + first, *others]]


def page(text: str) -> str:
    for name in TABLES:
        text = replace(text, f"<!-- declared: {name} -->\n", "<!-- end -->", f"\n{table(name)}\n\n")
    return text


def own_files(text: str) -> str:
    entries = {it.split("/")[0] for row in ROWS for pattern in row.patterns() for it in expand(pattern)}
    prefixes = {WILDCARD.split(it)[0] for it in entries if WILDCARD.search(it)} - {""} | set(RESERVED)
    # A prefix covers the names and the longer prefixes that begin with it.
    prefixes = {it for it in prefixes if not it.startswith(tuple(prefixes - {it}))}
    names = {it for it in entries if not WILDCARD.search(it) and not it.startswith(tuple(prefixes))}
    text = replace(text, "const NAMES: &[&str] = &[", "];", "".join(f'\n    "{it}",' for it in sorted(names)) + "\n")
    return replace(text, "const PREFIXES: &[&str] = &[", "];", ", ".join(f'"{it}"' for it in sorted(prefixes)))


def file_archive(text: str) -> str:
    beside = "apps/NAME/files/DATABASE."
    paths = {it for row in ROWS for pattern in row.paths for it in expand(pattern) if it.startswith(beside)}
    suffixes = sorted(f'".{it.removeprefix(beside).rstrip("*")}"' for it in paths)
    return replace(text, "const COPIES: &[&str] = &[", "];", ", ".join(suffixes))


def replace(text: str, begin: str, end: str, contents: str) -> str:
    start = text.index(begin) + len(begin)
    return text[:start] + contents + text[text.index(end, start) :]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    writes = parser.parse_args().write
    problems = []
    for path, derive in ((PAGE, page), (OWN_FILES, own_files), (FILE_ARCHIVE, file_archive)):
        old = path.read_text()
        new = derive(old)
        if new != old and writes:
            path.write_text(new)
        elif new != old:
            problems.append(f"{path} is stale: run `cargo xtask python tests/lint/data_directory.py --write`")
    # The scrubber has a validator for each of these, so its list cannot be generated.
    guarded = set(re.findall(r'Guarded \{\s*path: "([^"]+)"', SCRUBBER.read_text()))
    for name in sorted(guarded ^ {it for row in ROWS if row.has_spare for it in row.paths}):
        problems.append(f"{name} must be both in GUARDED of {SCRUBBER} and in a row with `has_spare` of {DECLARATION}")
    for problem in problems:
        print(problem)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
