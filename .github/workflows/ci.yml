name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    # The runner has rustup, Docker, kind, kubectl, helm, Maven and Chrome.
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        command:
          - make test
          - make test-all EXTRA_ONLY=1
          - make fault-matrix CELLS=.3 SHARD=1/24
          - make kind-test QUICK=1
          - tests/kind/prepare.sh && make operator
    env:
      PUBSUB_NODE_IMAGE: kindest/node:v1.34.0
      PUBSUB_KIND_HERMETIC: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Free disk space
        # Brokers refuse publishes on a nearly full disk.
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/pubsub/k8s/bin
          key: tools-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'tests/kind/programs/go.sum') }}
      # The tests install an S3 server and Helm 4 with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ${{ matrix.command }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: kind-logs
          path: target/kind-logs
          if-no-files-found: ignore

  # The tests need Linux features, such as /proc and preloaded libraries, so macOS gets only those of a local cluster.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          rustup default "$version"
      - run: cargo test --locked -p pubsub-cli --test local free_ports
