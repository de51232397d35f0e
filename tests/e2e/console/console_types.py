#!/usr/bin/env python3
"""Generates the types of the API's documents, against which `tsc` checks the console.

    python3 tests/e2e/console/console_types.py BINARY OPENAPI_TYPESCRIPT

`cargo xtask test console-types` runs it. BINARY must be built from this tree.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "guides"))

from generate_reference import ROOT, Binary, Schema

OUTPUT = ROOT / "runtime-tokio/daemon/http/src/console/web/openapi.d.ts"


def widen_integers(schemas: dict[str, Schema]) -> None:
    """Makes counters and lease ids `Integer`s: the console's `parse` returns a string where a number would lose digits.

    The other 64-bit integers are times, sizes and counts, which stay below 2^53.
    """
    leases = [it["properties"]["lease"] for it in schemas.values() if "lease" in it.get("properties", {})]
    for schema in [*leases, *schemas["ValueDoc"]["anyOf"]]:
        if schema.get("format") in ("int64", "uint64"):
            kinds = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
            schema["type"] = [*kinds, "string"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("generator", type=Path)
    args = parser.parse_args()
    # The path of the node's socket must be short.
    with tempfile.TemporaryDirectory(prefix="types", dir="/tmp") as home:
        [text] = Binary(args.binary.resolve(strict=True), Path(home)).serve("/v1/openapi.json")
        document = json.loads(text)
        widen_integers(document["components"]["schemas"])
        source = Path(home) / "openapi.json"
        source.write_text(json.dumps(document))
        # Otherwise a field with a default would be required, although a reply may omit it.
        subprocess.run([args.generator, source, "--default-non-nullable=false", "--output", OUTPUT], check=True)


if __name__ == "__main__":
    main()
