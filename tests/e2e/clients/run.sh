#!/usr/bin/env bash
# Builds the Python wheel and the npm tarball, installs them into a temporary directory, and tests them against real
# nodes on loopback. The tools are installed into `target`.
#
#     tests/e2e/clients/run.sh [BINARY]
#
# BINARY is the `quorate` executable; without it, a debug build is used. PYTHON selects the interpreter.
set -euo pipefail
binary=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../../.."
root=$PWD target=$(realpath -m "${CARGO_TARGET_DIR:-target}") python=${PYTHON:-python3}
[ -n "$binary" ] || { cargo build --quiet -p quorate; binary=$target/debug/quorate; }
export QUORATE_BINARY=$binary PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1
unset QUORATE_URL QUORATE_ACCESS_TOKEN PYTHONPATH

work=$(mktemp -d) suites=()
trap 'for suite in "${suites[@]}"; do kill -- "-$suite" 2>/dev/null || true; done; wait; rm -rf "$work"' EXIT
export TMPDIR=$work

tools=$target/clients/$("$python" -c 'import sys; print(sys.implementation.cache_tag)')
if [ ! -e "$tools/installed" ]; then
    "$python" -m venv --clear "$tools"
    "$tools/bin/pip" install --quiet 'flit_core>=3.11,<4' 'h11>=0.16,<1' mypy 'pytest>=9'
    npm install --silent --no-audit --prefix "$tools" typescript@5.9 @types/node@20
    touch "$tools/installed"
fi

"$tools/bin/python" -m flit_core.wheel --outdir "$work" runtime-tokio/clients/python >/dev/null
"$tools/bin/pip" install --quiet --no-deps --no-index --target "$work/site" "$work"/quorate-*.whl
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=test \
    -addext subjectAltName=IP:127.0.0.1 -keyout "$work/key.pem" -out "$work/certificate.pem" 2>/dev/null
export TEST_CERTIFICATE=$work/certificate.pem TEST_KEY=$work/key.pem

python_tests() {
    PYTHONPATH=$work/site "$tools/bin/python" -m pytest -q -p no:cacheprovider -W error \
        -o faulthandler_timeout=300 -o faulthandler_exit_on_timeout=true \
        --basetemp "$work/pytest-$1" --form "$1" "$root/tests/e2e/clients"
}

python_types() {
    PYTHONPATH=$work/site "$tools/bin/mypy" --strict --python-version 3.11 --cache-dir "$tools/cache" \
        tests/e2e/clients/typed_program.py
}

javascript_tests() {
    cp -r runtime-tokio/clients/javascript "$work/source"
    (cd "$work/source" && PATH=$tools/node_modules/.bin:$PATH npm pack --silent --pack-destination "$work")
    mkdir "$work/program" && cd "$work/program"
    cp "$root"/tests/clients/*.{js,ts} "$root/runtime-tokio/clients/javascript/test.js" .
    echo '{ "type": "module" }' >package.json
    npm install --silent --offline --no-audit "$work"/quorate-*.tgz
    "$tools/node_modules/.bin/tsc" --noEmit --strict --target es2022 --module nodenext --lib es2022 \
        --typeRoots "$tools/node_modules/@types" --types node typed-program.ts &
    node --test-reporter=spec client.test.js
    wait $!
}

# Each suite has its own cluster, and its own process group so that an interrupt stops the nodes too.
names=("python_tests blocking" "python_tests asyncio" python_types javascript_tests)
set -m
for name in "${names[@]}"; do
    $name >"$work/$name.log" 2>&1 </dev/null &
    suites+=($!)
done
set +m
failed=0
for index in "${!names[@]}"; do
    result=passed
    wait "${suites[index]}" || result=FAILED failed=1
    cat "$work/${names[index]}.log"
    echo "== ${names[index]}: $result"
done
exit $failed
