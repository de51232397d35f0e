#!/usr/bin/env bash
# The disaster drills of backups and of mirrors. Their S3 server is rclone, from the PATH or installed from conda-forge into `target`.
set -euo pipefail
cd "$(dirname "$0")/../../.."

target=${CARGO_TARGET_DIR:-target}
rclone=$target/s3/bin/rclone
if [ ! -x "$rclone" ]; then
    if rclone serve --help 2>/dev/null | grep -qw s3; then
        rclone=rclone
    elif command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$(realpath -m "$target/s3")" --channel conda-forge rclone
    else
        rclone=
    fi
fi
cargo build --quiet -p quorate
PYTHONDONTWRITEBYTECODE=1 python3 tests/e2e/backup/drill.py "$target/debug/quorate" ${rclone:+"$rclone"}
PYTHONDONTWRITEBYTECODE=1 python3 tests/e2e/backup/mirrors.py "$target/debug/quorate" ${rclone:+"$rclone"}
