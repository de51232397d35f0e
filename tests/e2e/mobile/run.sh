#!/usr/bin/env bash
# Generates the Kotlin and Swift bindings, and tests the Kotlin ones on a JVM against real nodes on loopback.
#
#     tests/e2e/mobile/run.sh [BINARY [TEST...]]
#
# Without BINARY, a debug build is used. It needs Linux, Java 17 and JNA (JNA_JAR, or Debian's libjna-java). Kotlin 2
# (KOTLIN_HOME) and ktlint are installed into `target` with micromamba. The Swift is type-checked if swiftc exists.
set -euo pipefail
cd "$(dirname "$0")/../../.."
out=$PWD/target/mobile
cargo=${CARGO:-cargo}

missing() {
    echo "$1" >&2
    exit 1
}
command -v java >/dev/null || missing "java is missing: apt-get install default-jre-headless"
jna=${JNA_JAR:-/usr/share/java/jna.jar}
[ -f "$jna" ] || missing "JNA is missing: apt-get install libjna-java, or set JNA_JAR"
kotlin=${KOTLIN_HOME:-$out/tools/libexec/kotlin}
if [ ! -d "$kotlin" ]; then
    command -v micromamba >/dev/null || missing "Kotlin 2 is missing: install micromamba, or set KOTLIN_HOME"
    micromamba create --yes --quiet --no-deps -p "$out/tools" -c conda-forge kotlin=2.3.20 ktlint=1.8.0
fi

if [ $# = 0 ]; then
    "$cargo" build -p quorate
    set -- target/debug/quorate
fi
[ -x "$1" ] || missing "$1 is not an executable: pass the path of a quorate binary"
"$cargo" build -p quorate-mobile --features workspace-features
"$cargo" build -p quorate-mobile-bindgen
target/debug/quorate-mobile-bindgen target/debug/libquorate_mobile.so "$out"

swift=$out/swift
grep -q 'class QuorateNode' "$swift/Quorate.swift"
if command -v swiftc >/dev/null; then
    swiftc -typecheck -module-name Quorate -Xcc -fmodule-map-file="$swift/QuorateFFI.modulemap" "$swift/Quorate.swift"
else
    echo "Swift was generated, but not compiled: swiftc is missing"
fi

# Compiling takes longer than most tests, so it is skipped if no source has changed.
libraries=$jna:$kotlin/lib/kotlin-stdlib.jar:$kotlin/lib/kotlinx-coroutines-core-jvm.jar
sources=("$out/kotlin/quorate/quorate.kt" tests/e2e/mobile/*.kt)
if ! sha256sum --check --status "$out/tests.sha256" 2>/dev/null; then
    ktlint=$out/tools/libexec/ktlint/ktlint-cli-all.jar
    [ ! -f "$ktlint" ] || nice java -XX:TieredStopAtLevel=1 -jar "$ktlint" --log-level=error 'tests/e2e/mobile/*.kt'
    nice "$kotlin/bin/kotlinc" -J-Xmx2g -J-XX:TieredStopAtLevel=1 -cp "$libraries" -d "$out/tests.jar" "${sources[@]}"
    sha256sum "${sources[@]}" "$out/tests.jar" >"$out/tests.sha256"
fi
QUORATE=$(realpath "$1") exec nice java -XX:TieredStopAtLevel=1 -Djna.library.path="$PWD/target/debug" \
    -cp "$libraries:$out/tests.jar" MainKt "${@:2}"
