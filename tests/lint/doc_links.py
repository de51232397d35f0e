"""Checks the links of the documentation.

    python3 tests/lint/doc_links.py [SITE]

- A relative link in a Markdown file leads to a file of the repository, and its fragment to a heading.
- docs/SUMMARY.md lists every page under docs/ once, because mdBook leaves out any other.
- A page that the source code names by its path exists.

With SITE, the output of `mdbook build`, it checks the links and fragments of that HTML too.
Links to other hosts are not followed.
"""

import functools
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = ROOT / "docs/SUMMARY.md"
FENCE = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"`[^`\n]*`")
LINK = re.compile(r"(?:\]\(|^\[[^\]\n]+\]: +)(?![a-z]+:)([^)\s]+)", re.MULTILINE)
HTML_LINK = re.compile(r'<(?:a|img)\b[^>]*?\b(?:href|src)="(?![a-z]+:|/)([^"]+)"')


def git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).splitlines()


def without_blocks(page: Path) -> str:
    """Returns a page with its code blocks blanked, so that line numbers stay the same."""
    return FENCE.sub(lambda block: "\n" * block[0].count("\n"), page.read_text())


def links(page: Path) -> Iterator[tuple[int, str]]:
    """Yields each relative link of a Markdown or HTML page, with its line number."""
    text, pattern = (page.read_text(), HTML_LINK) if page.suffix == ".html" else (without_blocks(page), LINK)
    text = CODE.sub("", text)
    for match in pattern.finditer(text):
        yield text.count("\n", 0, match.start()) + 1, unquote(match[1])


@functools.cache
def anchors(page: Path) -> set[str]:
    """Returns the ids of an HTML page, or those that GitHub gives to a Markdown page's headings."""
    if page.suffix == ".html":
        return set(re.findall(r'\bid="([^"]+)"', page.read_text()))
    headings = re.findall(r"^#+ (.*)$", without_blocks(page), re.MULTILINE)
    counts = Counter(re.sub(r"\]\(.*?\)|[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings)
    return {f"{name}-{index}" if index else name for name, count in counts.items() for index in range(count)}


def check_links(page: Path, root: Path) -> Iterator[str]:
    for number, link in links(page):
        name, _, fragment = link.partition("#")
        target = (page.parent / name).resolve() if name else page
        if not target.exists() or not target.is_relative_to(root):
            yield f"{page.relative_to(root)}:{number}: link to a missing file: {link}"
        elif fragment and target.suffix in (".md", ".html") and fragment not in anchors(target):
            yield f"{page.relative_to(root)}:{number}: link to a missing heading: {link}"


def check_summary(pages: list[Path]) -> Iterator[str]:
    listed = Counter((SUMMARY.parent / link).resolve() for _, link in links(SUMMARY))
    for page in pages:
        if page.is_relative_to(SUMMARY.parent) and page != SUMMARY and listed[page] != 1:
            yield f"docs/SUMMARY.md: must list {page.relative_to(SUMMARY.parent)} once, not {listed[page]} times"


def check_source() -> Iterator[str]:
    for line in git("grep", "-InoE", r"\bdocs/[A-Za-z/_-]+\.md", "--", ":!*.md"):
        place, _, name = line.rpartition(":")
        if not (ROOT / name).exists():
            yield f"{place}: names a missing page: {name}"


def main() -> int:
    names = git("ls-files", "--cached", "--others", "--exclude-standard", "*.md")
    pages = [ROOT / name for name in names if (ROOT / name).exists()]
    problems = [problem for page in pages for problem in check_links(page, ROOT)]
    problems += [*check_summary(pages), *check_source()]
    for site in (Path(name).resolve() for name in sys.argv[1:]):
        if not (site / "index.html").exists():
            problems.append(f"{site} has no index.html: run `mdbook build`")
        problems += [problem for page in sorted(site.rglob("*.html")) for problem in check_links(page, site)]
    for problem in problems:
        print(problem)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
