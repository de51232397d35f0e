#!/usr/bin/env python3
"""Runs the commands in the documentation, and checks the links between its pages.

    cargo xtask python tests/e2e/guides/run_guides.py [-v] [--jobs N] BINARY [PAGE...]

BINARY is the `quorate` executable. Without PAGE, every Markdown file in the repository is tested.
`-v` prints each page's commands with their real output, which is useful for updating the samples.

`console` blocks are run. A page's blocks run in order in one bash process, with an empty temporary
HOME and working directory and with `quorate` on PATH. Each page has its own network namespace
(loopback only) and PID namespace, so pages can use fixed ports and no process outlives its page.
This needs `unshare` and unprivileged user namespaces, but not root.

    $ command                          must exit with 0; other lines are sample output, not compared
    $ command \\                        continues on the next line
    $ command  # exits 3               must exit with 3
    $ command  # may take a moment     is retried until it succeeds (may be combined with `exits`)
    $ command &                        runs in the background; `kill %1` and `$!` work

A fenced block whose first line is a comment with only a file name (`# shop.toml`, `// app.js`,
`-- schema.sql`) is written to that file, without that line.

`sh` blocks hold commands that cannot run here, because they need other machines, systemd or S3.
The test checks that their `quorate` subcommands and long flags exist.

Relative links must point to an existing file and, if they have a fragment, to one of its headings.
"""

import argparse
import fcntl
import functools
import os
import re
import shlex
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# Pages should take under 20 s. The limits leave room for a busy machine.
PAGE_TIMEOUT_SECONDS = 120
RETRY_SECONDS = 40
IN_NAMESPACE = "--in-namespace"
UNSHARE = ["unshare", "-rn", "--pid", "--fork", "--kill-child", "--mount-proc"]

FENCE = re.compile(r"^( *)```(\w*)[^\n]*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"(?:#|//|--) ((?:[\w-]+/)*[\w.-]+\.\w+)")


@dataclass(frozen=True)
class Block:
    """A fenced code block. `start` is the number of its first line in the page."""

    language: str
    start: int
    lines: list[str]

    def commands(self, prompt: str) -> Iterator[tuple[int, str]]:
        """Yields each command that follows `prompt`, with its line number and continuation lines."""
        lines = enumerate(self.lines, self.start)
        for number, line in lines:
            if line.startswith(prompt):
                command = line.removeprefix(prompt)
                while command.endswith("\\"):
                    command += "\n" + next(lines, (0, ""))[1]
                yield number, command


def blocks(text: str) -> Iterator[Block]:
    for match in FENCE.finditer(text):
        lines = [line.removeprefix(match[1]) for line in match[3].splitlines()]
        yield Block(match[2], text.count("\n", 0, match.start(3)) + 1, lines)


def step(number: int, command: str) -> str:
    """Returns bash code that runs one command, and ends the script if its exit code is wrong."""
    echo = f"printf '$ %s\\n' {shlex.quote(command)}\n"
    if command.endswith(" &"):
        return f"{echo}{command}\n"
    exits = re.search(r"#.*\bexits (\d+)", command)
    expected = exits[1] if exits else "0"
    patience = RETRY_SECONDS if re.search(r"#.*\bmay take a moment", command) else 0
    return f"""{echo}_deadline=$((SECONDS + {patience}))
while :; do
    eval {shlex.quote(command)}
    _code=$?
    [ $_code = {expected} ] && break
    [ $SECONDS -lt $_deadline ] || {{ echo "line {number}: exit code $_code, expected {expected}"; exit 1; }}
    sleep 0.2
done
"""


def script(text: str) -> str | None:
    """Returns the bash script for a page, or None if the page has no `console` block."""
    parts = []
    for block in blocks(text):
        if block.lines and (name := FILE_NAME.fullmatch(block.lines[0])):
            content = shlex.quote("\n".join(block.lines[1:]))
            parts.append(f"mkdir -p {Path(name[1]).parent}; printf '%s\\n' {content} > {name[1]}\n")
        elif block.language == "console":
            parts.extend(step(number, command) for number, command in block.commands("$ "))
    return "".join(parts) if any(block.language == "console" for block in blocks(text)) else None


def run_in_namespace(path: str) -> int:
    """Brings up the loopback interface and runs a script. As PID 1, this process reaps orphans."""
    siocsifflags, iff_up = 0x8914, 1
    with socket.socket() as sock:
        fcntl.ioctl(sock, siocsifflags, struct.pack("16sH22x", b"lo", iff_up))
    shell = subprocess.Popen(["bash", path])
    while True:
        pid, status = os.wait()
        if pid == shell.pid:
            return os.waitstatus_to_exitcode(status)


def run_script(binary: Path, code: str) -> tuple[bool, str]:
    """Runs a page's script in new namespaces. Returns whether it passed, and its output."""
    # A short path, because the length of a Unix socket's path is limited.
    with tempfile.TemporaryDirectory(prefix="guide", dir="/tmp") as name:
        base = Path(name)
        home, bin_dir, log, path = base / "home", base / "bin", base / "log", base / "page.sh"
        home.mkdir()
        bin_dir.mkdir()
        (bin_dir / "quorate").symlink_to(binary)
        path.write_text(code)
        env = {"HOME": str(home), "PATH": f"{bin_dir}:{os.environ['PATH']}", "LANG": "C.UTF-8"}
        command = [*UNSHARE, sys.executable, str(Path(__file__).resolve()), IN_NAMESPACE, str(path)]
        with log.open("ab") as output:
            process = subprocess.Popen(
                command, cwd=home, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
            try:
                process.wait(PAGE_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
                output.write(f"timed out after {PAGE_TIMEOUT_SECONDS} s\n".encode())
        return process.returncode == 0, log.read_text(errors="replace")


@functools.cache
def usage(binary: Path, path: tuple[str, ...]) -> tuple[set[str], dict[str, bool]]:
    """Returns a command's subcommands, and its long flags with whether each takes a value."""
    text = subprocess.run([binary, *path, "--help"], capture_output=True, text=True, check=False).stdout
    options = re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)( <)?", text, re.MULTILINE)
    has_subcommands = (
        re.search(r"^(Usage:| {6}) quorate.*[<\[]COMMAND[>\]]$", text, re.MULTILINE) and "\nArguments:" not in text
    )
    subcommands = re.findall(r"^  ([a-z][\w-]*)(?:  |$)", text, re.MULTILINE) if has_subcommands else []
    return set(subcommands), {flag: bool(value) for flag, value in options}


def unknown_argument(binary: Path, arguments: list[str]) -> str | None:
    """Returns the first subcommand or long flag that `quorate` does not have."""
    path: tuple[str, ...] = ()
    words = iter(arguments)
    for word in words:
        subcommands, flags = usage(binary, path)
        if word == "--" or path == ("sim",):
            break
        if word.startswith("--"):
            flag, equals, _ = word.partition("=")
            if flag not in flags:
                return flag
            if flags[flag] and not equals:
                next(words, None)
            if flag == "--run":  # The remaining words are another program's command line.
                break
        elif path == ("dev",) and word in ("n1", "n2", "n3"):
            path = ()
        elif word in subcommands:
            path += (word,)
        elif subcommands and not word.startswith("-"):
            return word
    return None


def check_commands(binary: Path, text: str) -> Iterator[str]:
    """Yields a message for each invalid `quorate` command in the `sh` blocks of a page."""
    start = r"(?:^|[$|;&(]|\bsudo(?: -u \S+)?|\bnohup|\bexec|\b[A-Z_]+=\S+)\s*quorate +([^|;&<>)#\n]*)"
    for block in blocks(text):
        if block.language == "sh":
            for number, command in block.commands(""):
                unquoted = re.sub(r"'[^']*'|\"[^\"]*\"", "QUOTED", command.replace("\\\n", " "))
                for arguments in re.findall(start, unquoted):
                    if word := unknown_argument(binary, arguments.split()):
                        yield f"line {number}: quorate has no `{word}` in: {command}"


def anchors(page: Path) -> set[str]:
    """Returns the fragments that GitHub generates for a page's headings."""
    headings = re.findall(r"^#+ (.*)$", FENCE.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def check_links(page: Path, text: str) -> Iterator[str]:
    """Yields a message for each broken relative link in a page."""
    prose = re.sub(r"`[^`\n]*`", "", FENCE.sub("", text))
    for link in re.findall(r"\]\((?![a-z]+:)([^)\s]+)\)", prose):
        name, _, fragment = link.partition("#")
        target = page.parent / name if name else page
        if not target.exists():
            yield f"link to a missing file: {link}"
        elif fragment and target.suffix == ".md" and fragment not in anchors(target):
            yield f"link to a missing heading: {link}"


def check_page(binary: Path, verbose: bool, page: Path) -> bool:
    """Tests one page and prints the result. Returns whether the page passed."""
    started = time.monotonic()
    text = page.read_text()
    problems = [*check_links(page, text), *check_commands(binary, text)]
    code = script(text)
    passed, output = run_script(binary, code) if code else (True, "")
    if not passed:
        problems.append("a command failed:\n" + "\n".join(output.splitlines()[-30:]))
    if problems or code:
        verdict = "FAILED" if problems else "ok"
        title = f"{verdict:6} {os.path.relpath(page)} ({time.monotonic() - started:.1f} s)"
        print("\n".join([title, *([output] if verbose else []), *(f"  {p}" for p in problems)]), flush=True)
    return not problems


def all_pages() -> list[Path]:
    pages: list[Path] = []
    for directory, subdirectories, files in os.walk(ROOT):
        subdirectories[:] = [d for d in subdirectories if d not in ("target", "node_modules") and d[0] != "."]
        pages.extend(Path(directory, name) for name in files if name.endswith(".md"))
    return sorted(pages)


def main() -> int:
    if sys.argv[1:2] == [IN_NAMESPACE]:
        return run_in_namespace(sys.argv[2])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("pages", type=Path, nargs="*")
    parser.add_argument("-j", "--jobs", type=int, default=3, help="pages to run at a time (default: 3)")
    parser.add_argument("-v", "--verbose", action="store_true", help="print all commands and their output")
    args = parser.parse_args()
    with ThreadPoolExecutor(args.jobs) as pool:
        check = functools.partial(check_page, args.binary.resolve(strict=True), args.verbose)
        results = list(pool.map(check, args.pages or all_pages()))
    print(f"{sum(results)} of {len(results)} pages passed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
