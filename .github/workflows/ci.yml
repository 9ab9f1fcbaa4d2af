name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        # The targets of .ci/run.
        target: [lint, test, test-integrations]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # The tests use the packages of Debian 12.
      image: rust:bookworm
      # `make test-integrations` needs root, namespaces and containers. --init reaps the processes that tests kill.
      options: --privileged --init
    env:
      # A newer clippy can add warnings, which `make lint` treats as errors.
      RUSTUP_TOOLCHAIN: 1.95.0
      # Keeps the cache small.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Let root use git in the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - name: Cache RocksDB, tools and build output
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ~/.cache/chancery
          key: chancery-${{ matrix.target }}-${{ runner.arch }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'scripts/*') }}
          restore-keys: chancery-${{ matrix.target }}-${{ runner.arch }}-${{ env.RUSTUP_TOOLCHAIN }}-
      - run: make ${{ matrix.target }}
