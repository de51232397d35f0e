# shellcheck shell=bash
here=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
root=$(realpath "$here/../../..")
export root

fail() {
    echo "FAIL: $*" >&2
    exit 1
}

step() { echo "- $*"; }

# Installs those of the Debian packages that are missing.
debian() {
    [ "$(id -u)" = 0 ] || fail "this test needs root"
    [ "$(dpkg-query --show --showformat='${db:Status-Status}\n' "$@" 2>&1 | sort -u)" != installed ] || return 0
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "$@" >/dev/null
}

# same EXPECTED COMMAND...: the command succeeds and prints exactly this.
same() {
    local output
    output=$("${@:2}") || fail "${*:2}: exit code $?: $output"
    [ "$output" = "$1" ] || fail "${*:2}: expected '$1', got '$output'"
}

# refused TEXT COMMAND...: the command fails with a message that matches.
refused() {
    local output
    if output=$("${@:2}" 2>&1); then fail "${*:2}: succeeded: $output"; fi
    grep -qE -- "$1" <<<"$output" || fail "${*:2}: expected '$1', got: $output"
}

# Shows a command's output only if it fails.
quietly() {
    local output
    output=$("$@" 2>&1) || fail "$*: $output"
}

# Repeats a command until it succeeds, for at most two minutes.
eventually() {
    local output deadline=$((SECONDS + 120))
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "timed out: $*: $output"
        sleep 0.5
    done
}
