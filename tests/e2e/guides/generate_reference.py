#!/usr/bin/env python3
"""Generates the manual's reference from the declarations of the product.

    python3 tests/e2e/guides/generate_reference.py [--check] BINARY

A page in docs/reference has regions between `<!-- generated: NAME -->` and `<!-- end -->`. This
script rewrites them, and leaves the text around them alone. With `--check` it writes nothing, and
fails if a page differs. `run_guides.py` runs that check.

| region            | source                                                           |
|-------------------|------------------------------------------------------------------|
| commands          | `help all`, and `--help` of every command                        |
| settings          | `config show`, and the table of settings in the source           |
| definition, routes| the OpenAPI document of a node that runs briefly on loopback     |
| metrics           | the exporters' source, compared with that node's `/metrics`      |
| alerts            | docs/monitoring/alerts.yml                                       |
| limits            | the constants that `reference_limits.py` names                   |

BINARY must be built from this tree.
"""

import argparse
import difflib
import http.client
import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from reference_limits import limit_rows

ROOT = Path(__file__).resolve().parents[3]
PAGES = ROOT / "docs/reference"
SETTINGS_SOURCE = ROOT / "runtime-tokio/cli/src/cli/settings/table.rs"
METRICS_SOURCE = ROOT / "runtime-tokio/daemon/http/src/metrics"
ALERTS = ROOT / "docs/monitoring/alerts.yml"
REGION = re.compile(r"(<!-- generated: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
STARTUP_SECONDS = 60

Schema = dict[str, Any]


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in cells) + " |"

    return "\n".join([line(header), "|" + "---|" * len(header), *map(line, rows)])


def code(text: object) -> str:
    return f"`{text}`" if text != "" else ""


class Binary:
    """Runs `quorate` in an empty environment, so that its output is the same on every machine."""

    def __init__(self, path: Path, home: Path) -> None:
        self.path, self.home = path, home
        self.environment = {"HOME": str(home), "NO_COLOR": "1", "COLUMNS": "100"}

    def output(self, *arguments: str) -> str:
        # The help has the name under which it was started.
        return subprocess.check_output(["quorate", *arguments], executable=self.path, env=self.environment, text=True)

    def serve(self, *routes: str) -> list[str]:
        """Starts a node on free loopback ports, and returns its responses."""
        log = self.home / "node.log"
        command = [str(self.path), "up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
        with log.open("w") as out, subprocess.Popen(command, env=self.environment, stdout=out, stderr=out) as node:
            try:
                deadline = time.monotonic() + STARTUP_SECONDS
                while not (port := re.search(r"http://127\.0\.0\.1:(\d+)\D", log.read_text())):
                    if node.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"the node did not start:\n{log.read_text()}")
                    time.sleep(0.1)
                return [get(int(port[1]), route) for route in routes]
            finally:
                node.terminate()


def get(port: int, route: str) -> str:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=STARTUP_SECONDS)
    connection.request("GET", route)
    response = connection.getresponse()
    if response.status != 200:
        sys.exit(f"GET {route} returned {response.status}")
    return response.read().decode()


# Commands

# `sim` is another program.
OMITTED_COMMANDS = ("help", "sim")
# Where an entry of a list of options or commands goes on: in indented lines, or after a blank one.
CONTINUATION = r".*\n(?:\n? {10,}.*\n)*"
GLOBAL_OPTION = re.compile(rf"^ +(?:--data|--store|--json|-v, --verbose|-h, --help)\b{CONTINUATION}", re.MULTILINE)
OPTION = re.compile(rf"^ +(--[\w-]+){CONTINUATION}", re.MULTILINE)


def subcommands(help_text: str) -> list[str]:
    listed = re.search(r"^Commands:\n((?: .*\n)+)", help_text, re.MULTILINE)
    names = re.findall(r"^  (\S+)", listed[1], re.MULTILINE) if listed else []
    return [name for name in names if name not in OMITTED_COMMANDS]


def without_global_options(help_text: str, global_options: set[str]) -> str:
    """Keeps an option that only shares its name with a global one, such as that of `backup restore --store`."""

    def drop(option: re.Match[str]) -> str:
        is_global = " ".join(option[0].split()) in global_options or option[0].lstrip().startswith("-h, ")
        return "" if is_global else option[0]

    text = GLOBAL_OPTION.sub(drop, help_text)
    return re.sub(r"^(?:Global options|Options):\n(?=\n*(?:\S|\Z))", "", text, flags=re.MULTILINE)


def text_block(text: str) -> str:
    text = "\n".join(line.rstrip() for line in text.splitlines())
    return "```text\n" + re.sub(r"\n{3,}", "\n\n", text).strip() + "\n```"


def commands(binary: Binary) -> str:
    top = binary.output("help", "all")
    global_options = {" ".join(option.split()) for option in GLOBAL_OPTION.findall(top)}
    node_flags = set(OPTION.findall(binary.output("up", "--help")))

    def sections(path: tuple[str, ...]) -> Iterator[str]:
        whole = binary.output(*path, "--help")
        text = without_global_options(whole, global_options)
        text = re.sub(rf"^  help  {CONTINUATION}", "", text, flags=re.MULTILINE)
        summary, _, text = text.partition("\n\n")
        summary = " ".join(summary.split()).rstrip(".") + "."
        if path == ("mirror", "serve"):
            text = OPTION.sub(lambda option: "" if option[1] in node_flags else option[0], text)
            summary += " It also takes the options of [`quorate up`](#quorate-up)."
        yield f"{'##' if len(path) == 1 else '###'} quorate {' '.join(path)}\n\n{summary}\n\n{text_block(text)}"
        for name in subcommands(whole):
            yield from sections((*path, name))

    overview = re.sub(rf"^  (?:{'|'.join(OMITTED_COMMANDS)})  {CONTINUATION}", "", top, flags=re.MULTILINE)
    return "\n\n".join([text_block(overview), *(part for name in subcommands(top) for part in sections((name,)))])


# Settings

SETTING = re.compile(r"((?: +///.*\n)+) +([A-Z_0-9]+): [^=]+= ([^;]+);")


def settings(binary: Binary) -> str:
    defaults = {
        row["setting"]: row["value"] for row in map(json.loads, binary.output("--json", "config", "show").splitlines())
    }
    flags = set(OPTION.findall(binary.output("mirror", "serve", "--help")))
    rows = []
    for comment, constant, declaration in SETTING.findall(SETTINGS_SOURCE.read_text()):
        name = constant.lower()
        if name not in defaults:
            continue
        meaning = " ".join(comment.replace("///", "").split())
        meaning, _, described_default = meaning.removesuffix("]").partition(" [default: ")
        renamed = re.search(r'\.flag\("([\w-]+)"\)', declaration)
        flag = "--" + (renamed[1] if renamed else name.replace("_", "-"))
        value = re.match(r'\w+\("([^"]+)"', declaration)
        usage = f"{flag} {value[1]}" if value else flag
        default = code(defaults.pop(name)) or described_default
        prose = re.sub(r"(?<![`\w])--[a-z][\w-]*", r"`\g<0>`", f"{default}\0{meaning}")
        rows.append([code(name), code(usage) if flag in flags else "", *prose.split("\0")])
    if defaults:
        sys.exit(f"{SETTINGS_SOURCE.relative_to(ROOT)} does not declare {', '.join(defaults)}")
    return table(["setting", "flag", "default", "meaning"], rows)


# The OpenAPI document


class Schemas:
    """The named schemas of the OpenAPI document."""

    def __init__(self, document: Schema) -> None:
        self.named: dict[str, Schema] = document["components"]["schemas"]

    def resolve(self, schema: Schema) -> Schema:
        """Follows references and drops `null`, which TOML lacks. Of several forms, it takes the first."""
        if "$ref" in schema:
            inner = self.named[schema["$ref"].rpartition("/")[2]]
        elif "anyOf" in schema and "properties" not in schema:
            inner = schema["anyOf"][0]
        else:
            return schema
        return self.resolve(inner) | {key: value for key, value in schema.items() if key not in ("$ref", "anyOf")}

    def element(self, schema: Schema) -> Schema | None:
        """Returns the schema of a list's items or a map's values."""
        candidates = [
            schema.get("items"),
            *schema.get("patternProperties", {}).values(),
            schema.get("additionalProperties"),
        ]
        return next((self.resolve(it) for it in candidates if isinstance(it, dict)), None)

    def type_name(self, schema: Schema) -> str:
        choices = schema.get("enum") or [choice["const"] for choice in schema.get("oneOf", [])]
        if choices:
            return ", ".join(code(choice) for choice in choices if choice)
        kind = str(schema["type"][0] if isinstance(schema["type"], list) else schema["type"])
        if element := self.element(schema):
            return f"{'list' if kind == 'array' else 'table'} of {self.type_name(element).split(',')[0]}s"
        if "[smhd]" in schema.get("pattern", ""):
            return "duration"
        if "examples" in schema:
            return f"{kind}, such as {', '.join(map(code, schema['examples']))}"
        return "table" if kind == "object" else kind


def description(schema: Schema) -> str:
    """Returns a doc comment without its links to Rust items."""
    return re.sub(r"(?: See|: see)\s+\[[^\]]+\]\(crate::[^)]+\)\.", "", schema.get("description", ""))


def definition(document: Schema) -> str:
    schemas = Schemas(document)

    def sections(title: str, path: str, owner: Schema) -> Iterator[str]:
        rows, nested = [], []
        for key, unresolved in sorted(owner["properties"].items()):
            schema = schemas.resolve(unresolved)
            inner, inner_path = schema, f"{path}{key}"
            if "properties" not in schema and (element := schemas.element(schema)):
                inner, inner_path = element, inner_path + (".NAME" if "items" not in schema else "")
            name, default = code(key), schema.get("default", "")
            if "properties" in inner:
                name, default = f"[{name}](#{inner_path.replace('.', '').lower()})", ""
                nested.append((code(inner_path), f"{inner_path}.", inner))
            shown = code(json.dumps(default)) if default not in ("", None, [], {}) else ""
            shown = "required" if key in owner.get("required", []) else shown
            rows.append([name, schemas.type_name(schema), shown, description(schema)])
        yield f"## {title}\n\n{table(['key', 'type', 'default', 'meaning'], rows)}"
        for arguments in nested:
            yield from sections(*arguments)

    return "\n\n".join(sections("Top-level keys", "", schemas.named["NewDefinition"]))


def routes(document: Schema) -> str:
    groups: dict[str, list[list[str]]] = {}
    for path, operations in sorted(document["paths"].items()):
        prefix = "/".join(path.split("/")[:3]) if path.startswith("/v1/") else ""
        for method, operation in operations.items():
            is_owners = "owns the node" in operation.get("description", "")
            access = "owner" if is_owners else "token" if "security" in operation else "anyone"
            groups.setdefault(prefix, []).append([code(f"{method.upper()} {path}"), access, operation["summary"]])
    if not any(row[1] == "owner" for rows in groups.values() for row in rows):
        sys.exit("no route is the owner's: the OpenAPI document's wording has changed")
    others = [row for prefix, rows in groups.items() if not prefix or len(rows) < 3 for row in rows]
    titled = [(code(prefix), rows) for prefix, rows in groups.items() if prefix and len(rows) >= 3]
    header = ["route", "access", "purpose"]
    return "\n\n".join(f"## {title}\n\n{table(header, rows)}" for title, rows in [*titled, ("Other routes", others)])


# Metrics

STRING = r'"((?:[^"\\]|\\.)*)"'
METRIC = re.compile(rf'(\w*)\(\s*"(quorate_\w+)",\s*(?:{STRING}|help\b)')
LABEL = re.compile(r'\("(\w+)", ')
LABEL_LIST = re.compile(r"(?:(?:sample|durations)\(\s*&|labels = )\[(.*?)\]\s*[,;]", re.DOTALL)
TOP_LEVEL_ITEM = re.compile(r"^(?=(?:pub\S* )?(?:async )?(?:fn|const) )", re.MULTILINE)


@dataclass(frozen=True)
class Metric:
    name: str
    kind: str
    labels: list[str]
    meaning: str


def labels_of(samples: str, preamble: str = "") -> list[str]:
    """Returns the labels that some code writes. It may take them from a variable that its function set earlier."""
    names = [name for listed in LABEL_LIST.findall(samples) for name in LABEL.findall(listed)]
    names += re.findall(r'\.each\(\s*"(\w+)"', samples)
    if re.search(r"sample\(&(?:labels|\[\w)", samples) and "labels = " not in samples:
        names = LABEL.findall(preamble) + names
    return list(dict.fromkeys(names))


def declared_metrics(source: str) -> Iterator[Metric]:
    for item in TOP_LEVEL_ITEM.split(source.partition("#[cfg(test)]")[0]):
        found = list(METRIC.finditer(item))
        constant = re.match(r"const (\w+)", item)
        for match, following in zip(found, [*found[1:], None], strict=False):
            if constant:
                loop = re.search(rf"^( +)for [^\n]* in {constant[1]} \{{\n.*?^\1\}}", source, re.MULTILINE | re.DOTALL)
                labels = labels_of(loop[0] if loop else "")
            else:
                samples = item[match.end() : following.start() if following else None]
                labels = labels_of(re.split(r"\bfor \(name, help", samples)[0], item[: found[0].start()])
            meaning = match[3] or re.findall(rf"let help =\s*{STRING}", item[: match.start()])[-1]
            kind = "histogram" if match[1] == "histogram" else "counter" if match[2].endswith("_total") else "gauge"
            yield Metric(match[2], kind, labels, meaning)


def metrics(exposition: str) -> str:
    files = [METRICS_SOURCE.with_suffix(".rs"), *sorted(METRICS_SOURCE.glob("*.rs"))]
    declared = {metric.name: metric for file in files for metric in declared_metrics(file.read_text())}
    # A node exports only the metrics of the features that it uses. Those show whether the source was read correctly.
    for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", exposition, re.MULTILINE):
        sample = re.search(rf"^{name}(?:_count)?(?:\{{(.*)\}})? ", exposition, re.MULTILINE)
        labels = sample and re.findall(r'(\w+)="[^"]*"', sample[1] or "")
        if name not in declared or declared[name].kind != kind or labels not in (None, declared[name].labels):
            sys.exit(f"the node exports the {kind} {name} with {labels}, but the source has {declared.get(name)}")
    rows = ([code(it.name), it.kind, ", ".join(map(code, it.labels)), it.meaning] for _, it in sorted(declared.items()))
    return table(["metric", "type", "labels", "meaning"], rows)


def alerts() -> str:
    def row(rule: str) -> list[str]:
        expression = re.search(r"expr: (?:>-)?(.*?)\n {8}\w+:", rule, re.DOTALL)
        wait, severity = re.search(r"\bfor: (\w+)", rule), re.search(r"severity: (\w+)", rule)
        assert expression and severity, rule
        return [code(rule.split()[0]), severity[1], code(expression[1].strip()), wait[1] if wait else ""]

    return table(["alert", "severity", "fires when", "for"], map(row, ALERTS.read_text().split("- alert: ")[1:]))


def limits() -> str:
    return "\n\n".join(f"## {title}\n\n{table(header, rows)}" for title, header, rows in limit_rows(ROOT))


def regions(path: Path) -> dict[str, str]:
    # A short path, because the length of a Unix socket's path is limited.
    with tempfile.TemporaryDirectory(prefix="reference", dir="/tmp") as home:
        binary = Binary(path, Path(home))
        openapi, exposition = binary.serve("/v1/openapi.json", "/metrics")
        document = json.loads(openapi)
        return {
            "commands": commands(binary),
            "settings": settings(binary),
            "definition": definition(document),
            "routes": routes(document),
            "metrics": metrics(exposition),
            "alerts": alerts(),
            "limits": limits(),
        }


def update(binary: Path, check: bool) -> bool:
    """Rewrites the pages, or with `check` prints how they differ. Returns whether they are now current."""
    generated, is_current = regions(binary), True
    for page in sorted(PAGES.glob("*.md")):
        old = page.read_text()
        new = REGION.sub(lambda region: f"{region[1]}\n{generated.pop(region[2])}\n\n{region[3]}", old)
        if new != old and check:
            difference = list(difflib.unified_diff(old.splitlines(), new.splitlines(), n=0, lineterm=""))
            print("\n".join([f"STALE  {page.relative_to(ROOT)}", *difference[2:22]]))
            is_current = False
        elif new != old:
            page.write_text(new)
            print(f"wrote {page.relative_to(ROOT)}")
    if generated:
        sys.exit(f"no page in {PAGES.relative_to(ROOT)} has a region for {', '.join(generated)}")
    if not is_current:
        print(f"To update the reference, run: python3 {Path(__file__).resolve().relative_to(ROOT)} {binary}")
    return is_current


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a page differs")
    args = parser.parse_args()
    return 0 if update(args.binary.resolve(strict=True), args.check) else 1


if __name__ == "__main__":
    sys.exit(main())
