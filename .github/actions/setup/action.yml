name: Set up
description: Installs Rust, Node.js, micromamba and etcd, and restores the compiled dependencies and the suites' tools

inputs:
  cache:
    description: Jobs with the same value share a cache
    required: true

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - shell: bash
      run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
    # The suites would take it from apt's mirror of Debian, and Ubuntu has none.
    - name: Install etcd 3.5
      shell: bash
      env:
        GH_TOKEN: ${{ github.token }}
      run: |
        gh release download v3.5.16 --repo etcd-io/etcd --pattern '*-linux-amd64.tar.gz' --output - | tar -xz -C "$RUNNER_TEMP"
        echo "$RUNNER_TEMP/etcd-v3.5.16-linux-amd64" >>"$GITHUB_PATH"
    - name: Allow the user namespaces that the tests create
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        cache-on-failure: true
        # The nightly jobs only read the cache, or the quickest of them would fill it with nothing.
        save-if: ${{ github.workflow == 'CI' }}
    # Second, so that it is saved before the action above prunes `target`.
    - uses: actions/cache@v4
      if: github.workflow == 'CI'
      with:
        path: |
          target/tools
          target/etcd
        key: tools-${{ inputs.cache }}-${{ hashFiles('tests/xtask/src/**') }}
