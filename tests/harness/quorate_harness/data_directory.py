"""Reads the declaration of a data directory's files. Its header describes the rows and their patterns."""

import re
import tomllib
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from .paths import ROOT

DECLARATION = Path("runtime-tokio/platform/data-directory.toml")
WILDCARD = re.compile(r"(\*\*|\*|[A-Z]+)")
HASH = "[0-9a-f]{64}"
# Any other wildcard is a part of one name. Tests give their databases the suffix `.db`.
WILDCARDS = {"**": ".+", "HASH": HASH, "ID": HASH, "N": r"\d+", "DATABASE": r"[^/]+\.db", "DIRECTORY": "[^/.][^/]*"}


@dataclass(frozen=True)
class Row:
    paths: list[str]
    what: str
    checksum: str
    copies: str
    repair: str
    backup: str
    also: list[str] = field(default_factory=list)
    damage: dict[str, str] = field(default_factory=dict)
    has_spare: bool = False

    def patterns(self) -> list[str]:
        return [*self.paths, *self.also, *self.damage.values()]


def expand(pattern: str) -> list[str]:
    """Returns a pattern for each choice among the alternatives in braces."""
    if not (braces := re.search(r"\{([^}]*)\}", pattern)):
        return [pattern]
    choices = (pattern[: braces.start()] + choice + pattern[braces.end() :] for choice in braces[1].split(","))
    return [expanded for choice in choices for expanded in expand(choice)]


@cache
def expression(pattern: str) -> re.Pattern[str]:
    def translate(part: str) -> str:
        return WILDCARDS.get(part, "[^/]+") if WILDCARD.fullmatch(part) else re.escape(part)

    return re.compile("|".join("".join(map(translate, WILDCARD.split(it))) for it in expand(pattern)))


def matches(pattern: str, path: str) -> bool:
    return bool(expression(pattern).fullmatch(path))


_declared = tomllib.loads((ROOT / DECLARATION).read_text())
RESERVED: list[str] = _declared.pop("reserved")
TABLES = {name: [Row(**row) for row in rows] for name, rows in _declared.items()}
ROWS = [row for rows in TABLES.values() for row in rows]
