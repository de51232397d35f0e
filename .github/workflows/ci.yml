# Runs the checks, and publishes a release for a tag such as v1.2.3. See docs/releasing.md.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  RUSTUP_TOOLCHAIN: "1.100"

defaults:
  run:
    shell: bash

jobs:
  # Together, these are `.ci/run`. The table in tests/xtask/src/table.rs assigns the suites to the jobs.
  checks:
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: [readme, static, tests]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # `cargo install --git` cannot fetch from a shallow clone.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.job }}
      - if: matrix.job == 'readme'
        run: |
          cargo run -- --version
          cargo test
      - if: matrix.job != 'readme'
        run: cargo xtask ci ${{ matrix.job }}

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The apt test builds an earlier commit's package.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the compilers
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
          sudo apt-get update
          sudo apt-get install --yes gcc-aarch64-linux-gnu
      - uses: Swatinem/rust-cache@v2
        # A release is built from nothing.
        if: github.ref_type != 'tag'
      - run: runtime-tokio/packaging/make.py --arch amd64 arm64 --only archive sbom
        env:
          QUORATE_RELEASE_KEY: ${{ vars.RELEASE_KEY }}
      - name: Test the binaries and their packages
        run: |
          as_root() { sudo env "PATH=$PATH" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" "$@"; }
          sudo git config --system --add safe.directory '*'
          as_root tests/e2e/packaging/emulated.sh target/aarch64-unknown-linux-gnu/dist/quorate
          as_root cargo xtask test packaging --binary target/x86_64-unknown-linux-gnu/dist/quorate
          sudo chown -R "$USER" target ~/.cargo
      - uses: actions/upload-artifact@v4
        with:
          name: binaries
          path: target/*-unknown-linux-gnu/dist/quorate

  release:
    if: github.ref_type == 'tag'
    needs: [checks, packages]
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      contents: write
      packages: write
      pages: write
      id-token: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: binaries
          path: binaries
      - uses: actions/configure-pages@v5
        id: pages
      - name: Install the tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          sudo apt-get update
          sudo apt-get install --yes apt-utils buildah createrepo-c rpm
      - name: Check that the tag is the binary's version
        run: |
          chmod +x binaries/*/dist/quorate
          test "$(binaries/x86_64-unknown-linux-gnu/dist/quorate --version)" = "quorate ${GITHUB_REF_NAME#v} (${GITHUB_SHA:0:10})"
      - name: Import the signing key
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: gpg --batch --import <<<"$SIGNING_KEY"
      - name: Check that the binaries trust the signing key
        env:
          RELEASE_KEY: ${{ vars.RELEASE_KEY }}
        run: |
          base64 --decode <<<"${RELEASE_KEY:?set the repository variable RELEASE_KEY}" >"$RUNNER_TEMP/key.gpg"
          echo probe | gpg --batch --sign | gpgv --keyring "$RUNNER_TEMP/key.gpg"
      - name: Keep the last two releases in the repositories, for rollbacks
        run: |
          mkdir site
          for tag in $(gh release list --exclude-drafts --exclude-pre-releases --limit 2 --json tagName --jq '.[].tagName'); do
            gh release download "$tag" --dir "earlier/$tag" --pattern 'SHA256SUMS*' --pattern '*.deb' --pattern '*.rpm' --pattern '*.tgz'
            (
              cd "earlier/$tag"
              gpg --verify SHA256SUMS.asc SHA256SUMS
              for file in *.deb *.rpm *.tgz; do
                grep --quiet --fixed-strings --line-regexp "$(sha256sum "$file")" SHA256SUMS
                mv "$file" ../../site
              done
            )
          done
      - name: Build and sign
        env:
          URL: ${{ steps.pages.outputs.base_url }}
          MAINTAINER: ${{ vars.MAINTAINER }}
        run: |
          runtime-tokio/packaging/make.py --out site --url "$URL" --image "ghcr.io/${GITHUB_REPOSITORY,,}" \
            --maintainer "${MAINTAINER:?set the repository variable MAINTAINER}" \
            --sign "$(gpg --list-secret-keys --with-colons | awk -F : '$1 == "fpr" { print $10; exit }')" \
            --binary binaries/x86_64-*/dist/quorate --binary binaries/aarch64-*/dist/quorate
          rm -r site/image
      - name: Push the image
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          buildah manifest create index
          for archive in site/*.oci.tar; do buildah manifest add index "oci-archive:$archive"; done
          buildah manifest push --all index "docker://ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
      - name: Create the release
        working-directory: site
        run: |
          mapfile -t files < <(cut -c 67- SHA256SUMS)
          [[ $GITHUB_REF_NAME != *-* ]] || files+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes SHA256SUMS SHA256SUMS.asc "${files[@]}"
      # A pre-release must not reach the users of the repositories.
      - uses: actions/upload-pages-artifact@v3
        if: ${{ !contains(github.ref_name, '-') }}
        with:
          path: site
      - uses: actions/deploy-pages@v4
        if: ${{ !contains(github.ref_name, '-') }}
