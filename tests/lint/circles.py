"""Finds dependency cycles between modules, which prevent reading, testing or moving one without the others.

Checks sibling modules in the workspace's libraries and binaries, and in the simulated operator, excluding test-only
code. `a` depends on `b` if it names an item that `b` defines, through any re-export. Method calls on values whose type
is never named, and glob imports, are not detected.

For each cycle, prints a small set of uses whose removal breaks it. These usually name an item that belongs in a
lower module.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path

Names = tuple[str, ...]
"""A path, either from the crate root or as written in the source."""

Arrows = dict[tuple[str, str], set[str]]
"""Dependencies between sibling modules, with their source locations."""

TOKEN = re.compile(
    r"""
    (?P<comment> //[^\n]* | /\*.*?\*/ )
    | b?r(?P<hashes>\#*)"(?P<raw>.*?)"(?P=hashes)
    | b?"(?P<text>(?:\\.|[^"\\])*)"
    | b?'(?:\\[^'][^']*|[^\\'])'
    | (?P<token> \w+ | :: | \S )
    """,
    re.VERBOSE | re.DOTALL,
)
STEPS_MAX = 32
"""More than any name needs: a crate's own name may lead back to itself."""

CLOSING = {"(": ")", "[": "]", "{": "}"}


@dataclass
class Module:
    """What a module names: by `use`, under which name, and in its code."""

    children: set[str] = field(default_factory=set)
    imports: dict[str, Names] = field(default_factory=dict)
    paths: set[Names] = field(default_factory=set)


class Crate:
    """The modules of a library or program, from its first file on."""

    def __init__(self, root: Path) -> None:
        self.modules: dict[Names, Module] = defaultdict(Module)
        self.read_file((), root, root.parent)

    def read_file(self, name: Names, file: Path, folder: Path) -> None:
        self.read(name, tokens(file.read_text()), file, folder)

    def read(self, name: Names, code: list[str], file: Path, folder: Path) -> None:
        """Reads the code of a module, whose children have their files in `folder`."""
        module = self.modules[name]
        at = 0
        source = None
        while at < len(code):
            start = at
            match code[at : at + 3]:
                case ["#", "[", _]:
                    at = close(code, at + 1)
                    attribute = code[start + 2 : at - 1]
                    if attribute[:3] in (["cfg", "(", "test"], ["cfg", "(", "all"]) and "test" in attribute:
                        at = after_item(code, at)
                    elif attribute[:2] == ["path", "="]:
                        source = file.parent / attribute[2].strip('"')
                case ["mod", child, ";"]:
                    at += 3
                    module.children.add(child)
                    files = [source] if source else [folder / f"{child}.rs", folder / child / "mod.rs"]
                    found = next(file for file in files if file.exists())
                    self.read_file((*name, child), found, found.parent if source else folder / child)
                    source = None
                case ["mod", child, "{"]:
                    at = close(code, at + 2)
                    module.children.add(child)
                    self.read((*name, child), code[start + 3 : at - 1], file, folder / child)
                case ["use", first, _] if first != "<":
                    at = code.index(";", at)
                    for path, alias in leaves(code[start + 1 : at]):
                        module.imports[alias] = path
                        module.paths.add(path)
                case [first, "::", _] if first.isidentifier():
                    while code[at + 1 : at + 2] == ["::"] and code[at + 2].isidentifier():
                        at += 2
                    at += 1
                    module.paths.add(tuple(code[start:at:2]))
                case _:
                    at += 1

    def home(self, module: Names, path: Names) -> Names | None:
        """Returns the module that defines `path` as seen from `module`, or `None` for another crate's item."""
        ours = False
        for _ in range(STEPS_MAX):
            here = self.modules[module]
            name, rest = (path[0], path[1:]) if path else ("", ())
            if name in ("crate", "super", "self") or name in here.children:
                ours = True
                path = rest
                module = {"crate": (), "super": module[:-1], "self": module}.get(name, (*module, name))
            elif here.imports.get(name, (name,)) != (name,):
                path = here.imports[name] + rest
            else:
                break
        return module if ours else None

    def arrows(self) -> dict[Names, Arrows]:
        """Returns the dependencies among the children of each module."""
        arrows: dict[Names, Arrows] = defaultdict(lambda: defaultdict(set))
        for name, module in list(self.modules.items()):
            for path in module.paths:
                home = self.home(name, path)
                if home is None:
                    continue
                parent = tuple(a for a, _ in takewhile(lambda pair: pair[0] == pair[1], zip(name, home)))
                if len(parent) < min(len(name), len(home)):
                    ends = name[len(parent)], home[len(parent)]
                    arrows[parent][ends].add(f"{'::'.join(name)} names {'::'.join(path)}")
        return arrows


def tokens(source: str) -> list[str]:
    """Tokenizes Rust source, without comments and character literals. Strings keep their quotes."""
    found = []
    for match in TOKEN.finditer(source):
        if match["token"]:
            found.append(match["token"])
        elif not match["comment"]:
            found.append(f'"{match["raw"] or match["text"] or ""}"')
    return found


def close(code: list[str], at: int) -> int:
    """Returns the index after the bracket group that opens at `at`."""
    expected = []
    while True:
        if code[at] in CLOSING:
            expected.append(CLOSING[code[at]])
        elif expected[-1] == code[at]:
            expected.pop()
        at += 1
        if not expected:
            return at


def after_item(code: list[str], at: int) -> int:
    """Returns the index after the item, field or statement that starts at `at`."""
    while at < len(code) and code[at] not in (";", "}"):
        body = code[at] == "{"
        at = close(code, at) if code[at] in CLOSING else at + 1
        if body:
            return at
    return at


def leaves(tree: list[str], before: Names = ()) -> list[tuple[Names, str]]:
    """The paths that a `use` names, and what each is called from there on."""
    at = 0
    while tree[at + 1 : at + 2] == ["::"]:
        at += 2
    before += tuple(tree[:at:2])
    rest = tree[at:]
    if rest[0] != "{":
        path = before if rest[0] == "self" and before else (*before, rest[0])
        return [(path, rest[-1] if "as" in rest else path[-1])]
    found = []
    start = at = 1
    while at < len(rest):
        if rest[at] in (",", "}"):
            if start < at:
                found += leaves(rest[start:at], before)
            start = at + 1
        at = close(rest, at) if rest[at] == "{" else at + 1
    return found


def circles(arrows: Arrows) -> list[list[str]]:
    """Returns the groups of modules that depend on each other."""
    reached = {}
    for module in {end for ends in arrows for end in ends}:
        reached[module] = found = set[str]()
        ahead = [module]
        while ahead:
            here = ahead.pop()
            new = {b for a, b in arrows if a == here} - found
            found |= new
            ahead += new
    rings = {tuple(sorted(b for b in found if a in reached[b])) for a, found in reached.items() if a in found}
    return [list(ring) for ring in sorted(rings)]


def cut(ring: list[str], arrows: Arrows) -> list[tuple[str, str]]:
    """Returns the dependencies that point backwards in the best order found for `ring`, by local search."""
    inside = {ends: len(uses) for ends, uses in arrows.items() if ends[0] in ring and ends[1] in ring}

    def against(order: list[str]) -> list[tuple[str, str]]:
        place = {module: n for n, module in enumerate(order)}
        return [(a, b) for a, b in inside if place[a] < place[b]]

    def cost(order: list[str]) -> int:
        return sum(inside[ends] for ends in against(order))

    def settle(order: list[str]) -> list[str]:
        while True:
            before = cost(order)
            for module in ring:
                others = [other for other in order if other != module]
                order = min((others[:n] + [module] + others[n:] for n in range(len(ring))), key=cost)
            if cost(order) == before:
                return order

    return sorted(against(min((settle(ring[n:] + ring[:n]) for n in range(len(ring))), key=cost)))


def main() -> None:
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version", "1"])
    targets = [target for package in json.loads(metadata)["packages"] for target in package["targets"]]
    roots = [Path(target["src_path"]) for target in targets if {"lib", "bin"} & set(target["kind"])]
    # The operator is a workspace of its own.
    roots.append(Path("scenarios/operator/src/main.rs").resolve())
    found = False
    for root in sorted(roots):
        for parent, arrows in sorted(Crate(root).arrows().items()):
            for ring in circles(arrows):
                found = True
                place = "::".join(("crate", *parent))
                print(f"{root.relative_to(Path.cwd())}: in {place} these need each other: {', '.join(ring)}")
                for ends in cut(ring, arrows):
                    print(f"    without {' -> '.join(ends)} they would not:")
                    print("".join(f"        {use}\n" for use in sorted(arrows[ends])), end="")
    if found:
        sys.exit("put what both sides need below both")


if __name__ == "__main__":
    main()
