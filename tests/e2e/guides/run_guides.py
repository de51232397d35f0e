#!/usr/bin/env python3
"""Runs the commands in the documentation, and compares their output with the samples.

    cargo xtask python tests/e2e/guides/run_guides.py [-v] [--jobs N] BINARY [PAGE...]

BINARY is the `quorate` executable. Without PAGE, every Markdown file in the repository is tested.
`-v` prints each page's commands with their real output, which is useful for updating the samples.

`console` blocks are run. A page's blocks run in order in one bash process, with an empty temporary
HOME and working directory and with `quorate` on PATH. Each page has its own network namespace
(loopback only) and PID namespace, so pages can use fixed ports and no process outlives its page.
This needs `unshare` and unprivileged user namespaces, but not root.

    $ command                 must exit with 0, and print the lines that follow it
    $ command \\               continues on the next line; a here-document continues to its end
    $ command  # exits 3      must exit with 3
    $ command &               runs in the background; `kill %1` and `$!` work

Each line of a sample must equal a line of the terminal, in any order. The terminal may have more
lines, and includes stderr and background jobs. These parts of a line may differ:

- `…` stands for any text, as does a shortened id such as `27aab1…`;
- spacing, ids, times, durations, sizes, revisions and tokens (see VOLATILE), and HOME, which a
  sample calls /home/ada;
- the nodes n1, n2 and n3 of `quorate dev` are interchangeable until a command's argument names one.

A reader who is faster than the cluster repeats a command, and so does this test: for 40 seconds,
until its exit code and output are right. It never repeats a command that should have failed but
succeeded. `<!-- no retry -->` on the line before a block makes its first attempts count.

A fenced block whose first line is a comment with only a file name (`# shop.toml`, `// app.js`,
`-- schema.sql`) is written to that file, without that line. The top-level README also finds `docs`.

A page that needs a missing `jq`, `sqlite3` or etcd 3.5 is reported as not run. etcd is also found in
target/etcd, where `cargo xtask test etcd` puts it.

`sh` blocks hold commands that cannot run here, because they need other machines, systemd or S3.
The test checks that their `quorate` subcommands and long flags exist.

Without PAGE, it also fails if a generated page of docs/reference is stale: see generate_reference.py.
tests/lint/doc_links.py checks the links.
"""

import argparse
import fcntl
import functools
import os
import re
import select
import shlex
import shutil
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

import generate_reference

ROOT = Path(__file__).resolve().parents[3]
# Pages should take under 20 s. The limits leave room for a busy machine.
PAGE_TIMEOUT_SECONDS = 120
RETRY_SECONDS = 40
IN_NAMESPACE = "--in-namespace"
UNSHARE = ["unshare", "-rn", "--pid", "--fork", "--kill-child", "--mount-proc"]
SEARCH_PATH = f"{ROOT}/target/etcd/server/usr/bin:{os.environ['PATH']}"
OPTIONAL_TOOLS = ("etcdctl", "etcdutl", "jq", "sqlite3")

FENCE = re.compile(r"^( *)```(\w*)[^\n]*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"(?:#|//|--) ((?:[\w-]+/)*[\w.-]+\.\w+)")
HERE_DOCUMENT = re.compile(r"(?<!<)<<'?([A-Z]+)'?")
WILDCARD = re.compile(r"(?:\w*\d\w*)?…")
DEV_NODE = re.compile(r"\bn[123]\b")
# The parts of an output that change from run to run.
VOLATILE = re.compile(
    r"""
      (\d{4}-\d\d-\d\d[ T])?\d\d:\d\d:\d\d(\.\d+)?Z?
    | \b[0-9a-f]{8,}\b
    | \b\d+(\.\d+)?\ ?(µs|ms|s|min|m|h|bytes|[kMG]B|[KMG]iB)\b
    | \b(revision|token|lease|epoch|change|pid)"?[ :]+\d+
    | (?<=\d):\d{5}\b
    """,
    re.VERBOSE,
)


@dataclass(frozen=True)
class Step:
    """A command at line `number` of a page, and the output that the page shows for it."""

    number: int
    command: str
    sample: list[str]
    may_retry: bool = False

    @property
    def exit_code(self) -> int:
        exits = re.search(r"#.*\bexits (\d+)", self.command.partition("<<")[0])
        return int(exits[1]) if exits else 0


@dataclass(frozen=True)
class Block:
    """A fenced code block. `start` is the number of its first line in the page."""

    language: str
    start: int
    lines: list[str]
    may_retry: bool

    def steps(self, prompt: str) -> list[Step]:
        """Returns each command that follows `prompt`."""
        steps: list[Step] = []
        lines = enumerate(self.lines, self.start)
        for number, line in lines:
            if not line.startswith(prompt):
                if steps:
                    steps[-1].sample.append(line)
                continue
            command = line.removeprefix(prompt)
            while command.endswith("\\"):
                command += "\n" + next(lines, (0, ""))[1]
            if document := HERE_DOCUMENT.search(command):
                while not command.endswith(f"\n{document[1]}"):
                    command += "\n" + next(lines, (0, document[1]))[1]
            steps.append(Step(number, command, [], self.may_retry))
        return steps


def blocks(text: str) -> Iterator[Block]:
    for match in FENCE.finditer(text):
        lines = [line.removeprefix(match[1]) for line in match[3].splitlines()]
        may_retry = not text[: match.start()].rstrip().endswith("<!-- no retry -->")
        yield Block(match[2], text.count("\n", 0, match.start(3)) + 1, lines, may_retry)


def page_steps(text: str) -> list[Step]:
    """Returns the steps of a page, or none if it has no `console` block."""
    steps = []
    for block in blocks(text):
        if block.lines and (name := FILE_NAME.fullmatch(block.lines[0])):
            content = "\n".join(block.lines[1:])
            command = f"mkdir -p {Path(name[1]).parent}; cat > {name[1]} <<'FILE'\n{content}\nFILE"
            steps.append(Step(block.start, command, []))
        elif block.language == "console":
            steps.extend(block.steps("$ "))
    return steps if any(block.language == "console" for block in blocks(text)) else []


def missing_line(sample: list[str], output: str, named_nodes: set[str]) -> str | None:
    """Returns the first line of `sample` that `output` lacks. A line of the output counts once."""

    def normalize(line: str) -> str:
        line = DEV_NODE.sub(lambda node: node[0] if node[0] in named_nodes else "n?", VOLATILE.sub("?", line))
        return " ".join(line.split())

    unused = [normalize(line) for line in output.splitlines()]
    # Exact lines come first, so that a wildcard does not take theirs.
    for line in sorted(sample, key=lambda line: "…" in line):
        if line.strip() in ("", "…"):
            continue
        pattern = re.compile(".*".join(re.escape(normalize(part)) for part in WILDCARD.split(line)))
        found = next(filter(pattern.fullmatch, unused), None)
        if found is None:
            return line
        unused.remove(found)
    return None


class Terminal:
    """A bash process that writes its commands' output to files in `base`, and their exit codes to its stdout."""

    def __init__(self, process: subprocess.Popen[bytes], base: Path) -> None:
        assert process.stdin and process.stdout
        self.input, self.exit_codes = process.stdin, process.stdout
        self.home = base / "home"
        # Two files, because a value is printed without a newline where the output is not a terminal.
        self.logs = [base / "stdout", base / "stderr"]
        self.logs[0].touch()
        self.deadline = time.monotonic() + PAGE_TIMEOUT_SECONDS
        self.named_nodes: set[str] = set()
        self.transcript: list[str] = []
        self.input.write(f"exec 3>&1 >>{self.logs[0]}\n".encode())

    def execute(self, command: str) -> int:
        self.input.write(f"eval {shlex.quote(command)} </dev/null 3>&-; echo $? >&3\n".encode())
        if not select.select([self.exit_codes], [], [], max(0, self.deadline - time.monotonic()))[0]:
            raise TimeoutError(f"the page timed out after {PAGE_TIMEOUT_SECONDS} s")
        if not (code := self.exit_codes.readline()):
            raise BrokenPipeError("the shell has exited")
        return int(code)

    def output(self, offsets: list[int]) -> str:
        parts = (log.read_bytes()[offset:].rstrip() for log, offset in zip(self.logs, offsets, strict=True))
        return b"\n".join(filter(None, parts)).decode(errors="replace").replace(str(self.home), "/home/ada")

    def run(self, step: Step) -> str | None:
        """Runs a step until it does what the page says. Returns the problem if it never does."""
        self.named_nodes.update(DEV_NODE.findall(re.sub(r"\bdev n[123]\b", "", step.command)))
        deadline = time.monotonic() + RETRY_SECONDS
        is_background = step.command.endswith(" &")
        offsets, code, attempts = [0, 0], 0, 0

        def find_problem() -> str | None:
            if code != step.exit_code:
                return f"exit code {code}, expected {step.exit_code}"
            line = missing_line(step.sample, self.output(offsets), self.named_nodes)
            return line and f"the output lacks this line (write … for a part that varies): {line}"

        try:
            while True:
                if attempts == 0 or not is_background:
                    offsets, attempts = [log.stat().st_size for log in self.logs], attempts + 1
                    code = self.execute(step.command)
                if find_problem():
                    time.sleep(0.2)  # A background job may still print the missing line.
                problem = find_problem()
                may_retry = step.may_retry and (code != 0 or step.exit_code == 0)
                if not problem or not (may_retry or is_background) or time.monotonic() > deadline:
                    return problem
        except OSError as error:
            return str(error)
        finally:
            note = f"   [attempt {attempts}]" if attempts > 1 else ""
            self.transcript += [f"$ {step.command}{note}", *self.output(offsets).splitlines()]


def run_in_namespace() -> int:
    """Brings up the loopback interface and runs bash on stdin. As PID 1, this process reaps orphans."""
    siocsifflags, iff_up = 0x8914, 1
    with socket.socket() as sock:
        fcntl.ioctl(sock, siocsifflags, struct.pack("16sH22x", b"lo", iff_up))
    shell = subprocess.Popen(["bash", "-s"])
    while True:
        pid, status = os.wait()
        if pid == shell.pid:
            return os.waitstatus_to_exitcode(status)


def run_steps(binary: Path, page: Path, steps: list[Step]) -> tuple[str | None, list[str]]:
    """Runs a page's steps in new namespaces. Returns the first problem, and the transcript."""
    # A short path, because the length of a Unix socket's path is limited.
    with tempfile.TemporaryDirectory(prefix="guide", dir="/tmp") as name:
        base = Path(name)
        home, bin_dir = base / "home", base / "bin"
        home.mkdir()
        bin_dir.mkdir()
        (bin_dir / "quorate").symlink_to(binary)
        # At a terminal, curl shows no progress meter between its output.
        (base / ".curlrc").write_text("no-progress-meter\n")
        if page.resolve().parent == ROOT:
            (home / "docs").symlink_to(ROOT / "docs")
        env = {"HOME": str(home), "CURL_HOME": name, "PATH": f"{bin_dir}:{SEARCH_PATH}", "LANG": "C.UTF-8"}
        command = [*UNSHARE, sys.executable, str(Path(__file__).resolve()), IN_NAMESPACE]
        with (
            (base / "stderr").open("ab") as output,
            subprocess.Popen(
                command, bufsize=0, cwd=home, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=output
            ) as process,
        ):
            terminal = Terminal(process, base)
            for step in steps:
                if problem := terminal.run(step):
                    process.kill()
                    return f"line {step.number}: {problem}", terminal.transcript
        return None, terminal.transcript


@functools.cache
def usage(binary: Path, path: tuple[str, ...]) -> tuple[set[str], dict[str, bool]]:
    """Returns a command's subcommands, and its long flags with whether each takes a value."""
    arguments = (*path, "--help") if path else ("help", "all")
    text = subprocess.run([binary, *arguments], capture_output=True, text=True, check=False).stdout
    options = re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)( <)?", text, re.MULTILINE)
    options += [(alias, "") for alias in re.findall(r"\[alias:\s+(--[\w-]+)\]", text)]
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
            for step in block.steps(""):
                unquoted = re.sub(r"'[^']*'|\"[^\"]*\"", "QUOTED", step.command.replace("\\\n", " "))
                for arguments in re.findall(start, unquoted):
                    if word := unknown_argument(binary, arguments.split()):
                        yield f"line {step.number}: quorate has no `{word}` in: {step.command}"


def check_page(binary: Path, verbose: bool, page: Path) -> bool:
    """Tests one page and prints the result. Returns whether the page passed."""
    started = time.monotonic()
    text = page.read_text()
    problems = list(check_commands(binary, text))
    steps = page_steps(text)
    used = {word for step in steps for word in step.command.split()}
    if missing := [tool for tool in OPTIONAL_TOOLS if tool in used and not shutil.which(tool, path=SEARCH_PATH)]:
        print(f"NOT RUN: {os.path.relpath(page)} needs {', '.join(missing)}", flush=True)
        steps = []
    problem, transcript = run_steps(binary, page, steps) if steps else (None, [])
    if problem:
        problems.append(problem)
    if problems or steps:
        verdict = "FAILED" if problems else "ok"
        title = f"{verdict:6} {os.path.relpath(page)} ({time.monotonic() - started:.1f} s)"
        shown = transcript if verbose else transcript[-30:] if problem else []
        print("\n".join([title, *shown, *(f"  {p}" for p in problems)]), flush=True)
    return not problems


def all_pages() -> list[Path]:
    pages: list[Path] = []
    for directory, subdirectories, files in os.walk(ROOT):
        subdirectories[:] = [d for d in subdirectories if d not in ("target", "node_modules") and d[0] != "."]
        pages.extend(Path(directory, name) for name in files if name.endswith(".md"))
    return sorted(pages)


def main() -> int:
    if sys.argv[1:2] == [IN_NAMESPACE]:
        return run_in_namespace()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("pages", type=Path, nargs="*")
    parser.add_argument("-j", "--jobs", type=int, default=3, help="pages to run at a time (default: 3)")
    parser.add_argument("-v", "--verbose", action="store_true", help="print all commands and their output")
    args = parser.parse_args()
    with ThreadPoolExecutor(args.jobs) as pool:
        check = functools.partial(check_page, args.binary.resolve(strict=True), args.verbose)
        reference = None if args.pages else pool.submit(generate_reference.update, args.binary.resolve(), check=True)
        results = list(pool.map(check, args.pages or all_pages()))
    print(f"{sum(results)} of {len(results)} pages passed")
    return 0 if all(results) and (reference is None or reference.result()) else 1


if __name__ == "__main__":
    sys.exit(main())
