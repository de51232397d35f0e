"""Requires that the simulator can vary every limit of `core`, or that `limits.txt` says why it cannot.

A limit is any integer constant that is a size or a count. Durations are left to the simulated clocks and delays.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

EXEMPTIONS = Path("tests/lint/limits.txt")
CONSTANT = re.compile(r"^\s*(pub(?:\(\w+\))? )?const ([A-Z][A-Z_0-9]*): \[?(usize|u16|u32|u64)\b", re.MULTILINE)
DURATION = re.compile(r"(^|_)(MS|US|S|SECONDS|MINUTES|DAYS)$")
# A `usize` is always a size or a count. The other types also hold flags, versions and ratios.
SIZE = re.compile(r"(^|_)(MAX|MIN|MOST|LEAST|BATCH|PAGE|WINDOW|HISTORY|CHUNK|KEEP|EVERY|BYTES|CELLS|KEYS)(_|$)")
# Where a limit's name is not a read at run time: imports, other constants, its declaration, comments and strings.
NOT_A_READ = re.compile(r'\b(?:use |const [A-Z_0-9]+:)[^;]*;|\blimit!\(.*|//.*|"(?:[^"\\]|\\.)*"')


@dataclass(frozen=True)
class Constant:
    file: str
    name: str
    is_private: bool
    is_limit: bool
    varies: bool

    def __str__(self) -> str:
        return f"{self.file} {self.name}"


def sources() -> dict[str, str]:
    names = subprocess.check_output(["git", "ls-files", "core/*/src/*.rs"], text=True).splitlines()
    names = [name for name in names if not re.search(r"/tests?[/.]", name)]
    return {name: Path(name).read_text().partition("\nmod tests {")[0] for name in names}


def constants(file: str, source: str) -> Iterator[Constant]:
    for visibility, name, kind in CONSTANT.findall(source):
        is_limit = not DURATION.search(name) and (kind == "usize" or bool(SIZE.search(name)))
        varies = bool(re.search(rf"\blimit!\((pub\S* )?{name}:", source))
        yield Constant(file, name, not visibility, is_limit or varies, varies)


def exemptions() -> set[str]:
    """A line with `#` gives the reason for the lines below it, each of which is a file and its constants."""
    listed: set[str] = set()
    has_reason = False
    for line in EXEMPTIONS.read_text().splitlines():
        if not line or line.startswith("#"):
            has_reason = bool(line)
        elif has_reason:
            file, *names = line.split()
            listed.update(f"{file} {name}" for name in names)
    return listed


def candidates(file: str, named: list[Constant]) -> list[Constant]:
    """Returns the constants that a name may refer to in `file`, from the nearest scope that has any."""
    package = file.partition("/src/")[0]
    own = [it for it in named if it.file == file]
    parents = [it for it in named if file.startswith(it.file.removesuffix("lib.rs").removesuffix(".rs"))]
    public = [it for it in named if not it.is_private]
    return own or parents or [it for it in public if it.file.startswith(f"{package}/")] or public


def fixed_reads(file: str, source: str, by_name: dict[str, list[Constant]]) -> Iterator[str]:
    code = NOT_A_READ.sub(lambda match: "\n" * match[0].count("\n"), source)
    for match in re.finditer(r"\b[A-Z][A-Z_0-9]+\b(?!::get)", code):
        found = candidates(file, by_name.get(match[0], []))
        if found and all(it.varies for it in found):
            line = code.count("\n", 0, match.start()) + 1
            yield f"{file}:{line}: write {match[0]}::get(), so that the simulator can vary it"


def main() -> int:
    files = sources()
    by_name: dict[str, list[Constant]] = {}
    for file, source in files.items():
        for constant in constants(file, source):
            by_name.setdefault(constant.name, []).append(constant)
    fixed = {str(it) for named in by_name.values() for it in named if it.is_limit and not it.varies}
    listed = exemptions()
    found = [
        f"{it}: declare it with limit!, or list it under a reason in {EXEMPTIONS}" for it in sorted(fixed - listed)
    ]
    found += [f"{it}: remove it from {EXEMPTIONS}, as it is not a fixed limit" for it in sorted(listed - fixed)]
    found += [problem for file, source in files.items() for problem in fixed_reads(file, source, by_name)]
    print(*found, sep="\n", end="\n" if found else "")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
