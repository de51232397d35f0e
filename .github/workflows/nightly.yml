# Runs every suite of the CI and nightly tiers, each in a job of its own.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

env:
  RUSTUP_TOOLCHAIN: "1.100"

defaults:
  run:
    shell: bash

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - id: list
        run: |
          suites=$(cargo xtask list | awk '$2 == "ci" || $2 == "nightly" { print $1 }' | jq -Rnc '[inputs]')
          echo "suites=$suites" >>"$GITHUB_OUTPUT"

  suite:
    name: ${{ matrix.suite }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          # Some suites compare with earlier commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: tests
      - name: Restore the ledger of seeds
        if: matrix.suite == 'seeds'
        uses: actions/cache/restore@v4
        with:
          path: .git/quorate-seeds
          key: seeds-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: seeds-
      - name: Run the suite as root, which system packages and network namespaces need
        env:
          SUITE: ${{ matrix.suite }}
        run: |
          trap 'sudo chown -R "$USER" . ~/.cargo' EXIT
          sudo git config --system --add safe.directory '*'
          sudo env "PATH=$PATH" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" \
            cargo xtask nightly --again "$SUITE"
      - name: Save the ledger of seeds
        if: always() && matrix.suite == 'seeds'
        uses: actions/cache/save@v4
        with:
          path: .git/quorate-seeds
          key: seeds-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.suite }}
          path: |
            target/nightly
            target/coverage
            target/operators
            tests/fuzz/artifacts
