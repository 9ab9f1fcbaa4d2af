name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    # A release is built without a cache, which other runs could have changed.
    timeout-minutes: 180
    # The packages are for Debian 12 and newer.
    container: rust:bookworm
    env:
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Let root use git in the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Build the packages, the images and the chart
        run: VERSION="${GITHUB_REF_NAME#v}" OUT=dist/release make release
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: chancery-${{ github.ref_name }}
          path: dist/release
          if-no-files-found: error
