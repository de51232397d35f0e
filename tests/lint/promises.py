"""Requires that `promises.txt` names the check for every promise in the guarantees and the guides.

A promise is a row in a table of guarantees, or a sentence with "never", "always", "at most" or "before".
The list may also name promises on other pages, such as the reference. Those pages need not be complete.
"""

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

LIST = Path("tests/lint/promises.txt")
WORDS = re.compile(r"\b(never|always|at most|before)\b", re.IGNORECASE)
CODE = re.compile(r"^ *```.*?^ *```|<!--.*?-->", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[([^\]]*)\]\([^)]*\)")
ROW_OR_ITEM = re.compile(r"\n(?= *(?:\||[-*] |\d+\. ))")
SENTENCE_END = re.compile(r"(?<=[.?!]) |(?<=[.?!]\*\*) ")
CHECKED = ("property", "test")
KINDS = (*CHECKED, "unchecked", "advice", "other")
ENTRY = re.compile("(" + "|".join(KINDS) + r') +"(.+?)"(?: -> (\S+): (.+)| # .+)?')


def squeeze(text: str) -> str:
    return " ".join(text.split())


def promises(page: Path) -> Iterator[str]:
    prose = LINK.sub(r"\1", CODE.sub("", page.read_text()))
    for block in re.split(r"\n{2,}", prose):
        parts = [squeeze(part) for part in ROW_OR_ITEM.split(block)]
        if "| guarantee |" in parts[0]:
            yield from parts[2:]
        else:
            yield from (it for part in parts for it in SENTENCE_END.split(part) if WORDS.search(it))


def check_reference(kind: str, file: str | None, text: str) -> Iterator[str]:
    if (kind in CHECKED) != bool(file):
        yield "a property or a test ends with `-> FILE: TEXT`, and no other kind does"
    elif file and not (Path(file).is_file() and squeeze(text) in squeeze(Path(file).read_text())):
        yield f"`{text}` is no longer in {file}: name the check that replaces it, or mark the promise as unchecked"


def main() -> int:
    pages = [Path("docs/guarantees.md"), Path("docs/data-loss.md"), *sorted(Path("docs/guides").glob("*.md"))]
    by_page = {str(page): list(promises(page)) for page in pages}
    listed: set[tuple[str, str]] = set()
    counts: Counter[str] = Counter()
    found: list[str] = []
    page = ""
    on_page: list[str] = []
    for number, line in enumerate(LIST.read_text().splitlines(), 1):
        place = f"{LIST}:{number}"
        if line.startswith("["):
            page = line.strip("[] ")
            on_page = list(promises(Path(page))) if Path(page).is_file() else []
        elif entry := ENTRY.fullmatch(line):
            kind, quotation, file, text = entry.groups()
            counts[kind] += 1
            quoted = {(page, it) for it in on_page if squeeze(quotation) in it}
            listed |= quoted
            if not quoted:
                found.append(f'{place}: no promise in {page} has "{quotation}": quote it again, or remove the line')
            elif len(quoted) > 1:
                found.append(f'{place}: several promises in {page} have "{quotation}": quote more of each')
            found += [f"{place}: {problem}" for problem in check_reference(kind, file, text)]
        elif line and not line.startswith("#"):
            found.append(f"{place}: write this line in the form that the top of the file describes")
    for page, sentences in by_page.items():
        found += [f"{page}: list this in {LIST}, with its check: {it}" for it in sentences if (page, it) not in listed]
    summary = ", ".join(f"{counts[kind]} {kind}" for kind in KINDS)
    print(*found, f"{len(listed)} sentences and rows, in {counts.total()} lines: {summary}", sep="\n")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
