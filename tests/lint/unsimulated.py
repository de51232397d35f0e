"""Finds the public functions of `core` that only the runtime calls.

No scenario runs such a function, or the order in which the runtime calls it among others. Call it from a state machine
or a scenario. `unsimulated.txt` has the accepted ones, and may only shrink.

Calls are matched by name. So a method is missed if `core` or a scenario calls another one of the same name.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from circles import after_item, close, tokens

ACCEPTED = Path("tests/lint/unsimulated.txt")
# The number of its entries. Never raise it.
ACCEPTED_COUNT = 117


@dataclass(frozen=True)
class Function:
    file: str
    owner: str
    """The type of the `impl` block, if there is one."""
    name: str
    is_method: bool

    def __str__(self) -> str:
        return f"{self.file} {self.owner}{'::' if self.owner else ''}{self.name}"


class Source:
    """A file's code, without its tests and imports."""

    def __init__(self, file: str) -> None:
        self.file = file
        self.code = list(product_code(tokens(Path(file).read_text())))
        triples = list(zip(["", "", *self.code], ["", *self.code], self.code))
        self.defined = {name for _, before, name in triples if before == "fn"}
        self.paths = {(owner, name) for owner, before, name in triples if before == "::"}
        self.in_modules = {name for owner, name in self.paths if owner.islower()}
        self.methods = {name for before, name, after in triples if before == "." and after in ("(", "::")}
        self.plain = {
            name
            for before, name, after in triples
            if before not in (".", "::", "fn") and (after == "(" or before + after == "()")
        }

    def calls(self, function: Function) -> bool:
        name = function.name
        if function.owner:
            is_own = (("Self", name) in self.paths) and function.owner in self.code
            return is_own or (function.owner, name) in self.paths or (function.is_method and name in self.methods)
        is_shadowed = name in self.defined and self.file != function.file
        return name in self.in_modules or (name in self.plain and not is_shadowed)

    def functions(self) -> Iterator[Function]:
        code = self.code
        owner = ""
        impl_end = 0
        for at, token in enumerate(code):
            if token == "impl" and at >= impl_end and (at == 0 or code[at - 1] in ("}", "]", ";", "{")):
                body = code.index("{", at)
                impl_end = close(code, body)
                owner = type_name(code[at + 1 : body])
            elif token == "fn" and (code[at - 1] == "pub" or code[at - 2 : at] in (["pub", "const"], ["pub", "async"])):
                parameters = code.index("(", at)
                is_method = "self" in code[parameters : parameters + 6]
                yield Function(self.file, owner if at < impl_end else "", code[at + 1], is_method)


def product_code(code: list[str]) -> Iterator[str]:
    at = 0
    while at < len(code):
        if code[at : at + 5] == ["#", "[", "cfg", "(", "test"]:
            at = after_item(code, close(code, at + 1))
        elif code[at] == "use" and code[at + 1] != "<":
            at = code.index(";", at)
        else:
            yield code[at]
            at += 1


def type_name(header: list[str]) -> str:
    """Returns the first type outside of angle brackets."""
    depth = 0
    for token in header:
        depth += (token == "<") - (token == ">")
        if depth == 0 and token[0].isupper():
            return token
    return "_"


def sources(*patterns: str) -> list[Source]:
    files = subprocess.check_output(["git", "ls-files", *patterns], text=True).splitlines()
    return [Source(file) for file in files if not re.search(r"/(tests?|examples|benches)[/.]", file)]


def unsimulated() -> set[str]:
    core = sources("core/*.rs")
    # The simulated operator runs the runtime, and checks too little to stand for a scenario.
    simulated = core + sources("scenarios/*.rs", "sim/*.rs", ":!scenarios/operator")
    runtime = sources("runtime-tokio/*.rs")
    return {
        str(function)
        for source in core
        for function in source.functions()
        if not any(it.calls(function) for it in simulated) and any(it.calls(function) for it in runtime)
    }


def accepted() -> set[str]:
    """Each line is a file and its functions, or a comment."""
    lines = [line.split() for line in ACCEPTED.read_text().splitlines() if line and not line.startswith("#")]
    return {f"{file} {name}" for file, *names in lines for name in names}


def main() -> int:
    found = unsimulated()
    listed = accepted()
    problems = [f"{it}: only the runtime calls it. Call it from `core` or a scenario" for it in sorted(found - listed)]
    problems += [f"{it}: remove it from {ACCEPTED}, and lower ACCEPTED_COUNT" for it in sorted(listed - found)]
    if len(listed) != ACCEPTED_COUNT:
        problems.append(f"{ACCEPTED} may only shrink: it has {len(listed)}, and ACCEPTED_COUNT is {ACCEPTED_COUNT}")
    for problem in problems:
        print(problem)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
