#!/usr/bin/env bash
# Type-checks for the platforms on which the tests do not run. See docs/platforms.md.
#
#   tests/platforms/run.sh [CHECK...]    all checks by default
#
#   macos            the workspace with its tests
#   arm64            the same for arm64 Linux, with clippy and rustdoc, which saves checking it for x86-64 as well
#   windows, wasm    `core`, `sim` and the flight recorder's format
#   wsl              on Windows, the binary's build stops with one message
set -euo pipefail
cd "$(dirname "$0")/../.."

MACOS=aarch64-apple-darwin ARM64=aarch64-unknown-linux-gnu
WINDOWS=x86_64-pc-windows-msvc WASM=wasm32-unknown-unknown
CONDA_RUST=1.96

fail() {
    echo "tests/platforms/run.sh: $*" >&2
    exit 1
}

[ $# -gt 0 ] || set -- macos arm64 windows wasm wsl
whole=() libraries=() needed=() wsl= from_source=
for check; do
    case $check in
    macos) whole+=("$MACOS") needed+=("$MACOS") ;;
    arm64) whole+=("$ARM64") needed+=("$ARM64") ;;
    windows) libraries+=("--target=$WINDOWS") needed+=("$WINDOWS") ;;
    wasm) libraries+=("--target=$WASM") needed+=("$WASM") ;;
    wsl) wsl=yes needed+=("$WINDOWS") ;;
    *) fail "there is no check \`$check\`: use macos, arm64, windows, wasm or wsl" ;;
    esac
done

has_targets() {
    local root target
    root=$(rustc --print sysroot 2>/dev/null) || return 1
    for target in "${needed[@]}"; do
        [ -d "$root/lib/rustlib/$target/lib" ] || return 1
    done
}

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target/platforms/build}
cargo=cargo clippy=clippy-driver
if ! has_targets; then
    toolchain=$PWD/target/platforms/rust
    if [ ! -e "$toolchain/complete-$CONDA_RUST" ]; then
        command -v micromamba >/dev/null ||
            fail "targets are missing: run \`rustup target add ${needed[*]}\`, or install micromamba"
        rm -rf "$toolchain"
        micromamba create --quiet --yes -p "$toolchain" --override-channels -c conda-forge \
            {rust,rust-src,rust-std-{$MACOS,$WINDOWS,$WASM}}"=$CONDA_RUST"
        touch "$toolchain/complete-$CONDA_RUST"
    fi
    # Not through PATH: the environment also has a C compiler, which must not replace the system's.
    cargo=$toolchain/bin/cargo from_source=yes
    # conda-forge has no recent standard library for arm64 Linux, so it is checked from its source.
    # That needs RUSTC_BOOTSTRAP. All checks get it, or they could not share the procedural macros.
    export RUSTC=$toolchain/bin/rustc RUSTDOC=$toolchain/bin/rustdoc RUSTC_BOOTSTRAP=1
    clippy=$toolchain/bin/clippy-driver
fi

# Nothing is linked, so the C code of dependencies need not be compiled.
export TARGET_CC=true TARGET_AR=true
export RUSTFLAGS="--cfg planted -D warnings"
options=(--keep-going)
# These packages are optimised in the dev profile, which would include their build scripts.
for package in blake3 crc32fast curve25519-dalek num-traits serde serde_core serde_json zmij; do
    options+=(--config "profile.dev.package.$package.opt-level=0")
done
check() { "$cargo" check "${options[@]}" "$@"; }

for target in ${whole[@]+"${whole[@]}"}; do (
    scope=(--workspace --target "$target")
    if [ "$target" = $ARM64 ]; then
        export RUSTC_WORKSPACE_WRAPPER=$clippy
        [ -z "$from_source" ] || scope+=("-Zbuild-std=std,test")
    else
        # Tests with third-party programs that run only on Linux.
        scope+=(--exclude quorate-relays)
    fi
    check "${scope[@]}" --all-targets
    # `--all-targets` skips the slow tests, and overrides `--test` in the same command.
    check "${scope[@]}" --test '*'
    [ "$target" != $ARM64 ] || RUSTDOCFLAGS="-D warnings" "$cargo" doc --no-deps "${options[@]}" "${scope[@]}"
) done
# Otherwise blake3's build script needs Microsoft's assembler.
[ ${#libraries[@]} = 0 ] || CARGO_FEATURE_PURE=1 check -p quorate-core -p quorate-sim -p quorate-capsule "${libraries[@]}"

if [ "$wsl" ]; then
    # Building the binary would first compile most of its dependencies. It is enough that
    # `quorate-platform` fails, and that no other host package can be compiled before it.
    output=$(check --quiet --color never -p quorate-platform --target $WINDOWS 2>&1) &&
        fail "quorate-platform must not compile for Windows"
    errors=$(grep '^error' <<<"$output" | grep -v '^error: could not compile' || true)
    [[ $errors == *WSL* && $errors != *$'\n'* ]] || fail "expected one error that names WSL: $output"
    hosts() {
        "$cargo" tree -p quorate --target $WINDOWS --edges normal --prefix none "$@" |
            grep -F "($PWD/runtime-tokio" | cut -d ' ' -f 1 | sort -u
    }
    # The capsule format is portable, and is checked above.
    all=$(hosts | grep -vx quorate-capsule) blocked=$(hosts --invert quorate-platform)
    [ "$all" = "$blocked" ] ||
        fail "these must depend on quorate-platform:" $(comm -23 <(echo "$all") <(echo "$blocked"))
fi
