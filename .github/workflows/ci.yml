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
      RUSTUP_TOOLCHAIN: 1.100.1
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
      - uses: ./.github/actions/micromamba
      - name: Cache RocksDB, tools and build output
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ~/.cache/chancery
          key: chancery-${{ matrix.target }}-${{ runner.arch }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'scripts/*') }}
          restore-keys: chancery-${{ matrix.target }}-${{ runner.arch }}-${{ env.RUSTUP_TOOLCHAIN }}-
      # The scripts fetch Go, Python and Node.js themselves.
      - name: Install Java and Maven
        if: matrix.target == 'test-integrations'
        working-directory: /tmp
        env:
          MAVEN_VERSION: 3.10.3
        run: |
          micromamba create --yes --quiet --prefix /opt/java --channel conda-forge openjdk=25 maven
          export JAVA_HOME=/opt/java/lib/jvm
          # The Maven of conda-forge is too old, and only fetches this one.
          /opt/java/bin/mvn --batch-mode dependency:copy -Dartifact="org.apache.maven:apache-maven:$MAVEN_VERSION:tar.gz:bin" -DoutputDirectory=/tmp
          tar -C /opt -xf "apache-maven-$MAVEN_VERSION-bin.tar.gz"
          echo "JAVA_HOME=$JAVA_HOME" >>"$GITHUB_ENV"
          printf '%s\n' "$JAVA_HOME/bin" "/opt/apache-maven-$MAVEN_VERSION/bin" >>"$GITHUB_PATH"
      - run: make ${{ matrix.target }}
