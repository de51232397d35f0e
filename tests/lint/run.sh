#!/usr/bin/env bash
# Lints Python with ruff and mypy, and JavaScript with the TypeScript compiler, all installed into `target`. Also
# checks that Rust modules have no dependency cycles, and that planted bugs are statements.
set -euo pipefail
cd "$(dirname "$0")/../.."

tools=target/lint
export RUFF_CACHE_DIR=$tools/cache/ruff MYPY_CACHE_DIR=$tools/cache/mypy
# The Python client and its tests import h11 and pytest.
[ -x "$tools/bin/mypy" ] && [ -x "$tools/bin/pytest" ] || {
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check ruff==0.17.8 mypy h11 pytest
}
mapfile -t sources < <(git ls-files '*.py')
"$tools/bin/ruff" check --line-length 120 "${sources[@]}"
"$tools/bin/ruff" format --check --line-length 120 "${sources[@]}"
# These tests have no type annotations.
mapfile -t typed < <(git ls-files '*.py' ':!tests/e2e/mount' ':!tests/interop/etcd')
"$tools/bin/mypy" --strict "${typed[@]}"
python3 tests/lint/circles.py
if git grep -nE '\bbug!\([a-z_0-9]+\)' -- core runtime-tokio ':!core/machine'; then
    echo "write each planted bug as a statement of its own: bug!(name => wrong);" >&2
    exit 1
fi

[ -x "$tools/node_modules/.bin/tsc" ] || npm install --silent --prefix "$tools" typescript@5.9
"$tools/node_modules/.bin/tsc" --noEmit --allowJs --checkJs --strict --target es2022 --module nodenext \
    --lib es2022,dom,dom.iterable,dom.asynciterable --moduleDetection force \
    runtime-tokio/api/http/src/page/page.js
"$tools/node_modules/.bin/tsc" --project runtime-tokio/clients/javascript --outDir "$tools/cache/types"
