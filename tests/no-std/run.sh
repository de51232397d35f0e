#!/bin/sh
# Builds a program without std around core, and runs it. Fails if anything in core's dependency graph
# pulls std in. Planted bugs would: so without the flag that makes room for them.
cd "$(dirname "$0")" && RUSTFLAGS="" exec cargo run --quiet --target-dir ../../target/no-std
