"""An mdBook preprocessor for the links that leave docs/, whose targets are not part of the site.

With QUORATE_SOURCE_URL, such as https://github.com/OWNER/quorate/blob/main, they lead to the file there.
Without it they become text, followed by the file's path in the repository.
"""

import json
import os
import posixpath
import re
import sys
from typing import Any

LINK = re.compile(r"\[([^\]]+)\]\((\.\./[^)\s]+)\)")


def rewrite(chapter: dict[str, Any]) -> None:
    def replace(link: re.Match[str]) -> str:
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(chapter["source_path"]), link[2]))
        if path.startswith("docs/"):
            return link[0]
        if url := os.environ.get("QUORATE_SOURCE_URL"):
            return f"[{link[1]}]({url.rstrip('/')}/{path})"
        return f"`{path}`" if path.endswith(link[1].strip("`")) else f"{link[1]} (`{path}`)"

    chapter["content"] = LINK.sub(replace, chapter["content"])


def visit(items: list[Any]) -> None:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            rewrite(item["Chapter"])
            visit(item["Chapter"]["sub_items"])


if __name__ == "__main__" and sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)
    visit(book.get("items") or book["sections"])  # mdBook 0.4 calls them sections.
    json.dump(book, sys.stdout)
