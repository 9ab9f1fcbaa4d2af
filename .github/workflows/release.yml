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
    timeout-minutes: 240
    # The images get their libraries from Debian 12.
    container: rust:bookworm
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
      DEBIAN_11_MIRROR: ${{ vars.DEBIAN_11_MIRROR }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Let root use git in the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: ./.github/actions/micromamba
      - name: Build the packages, the images and the chart
        run: VERSION="${GITHUB_REF_NAME#v}" OUT=dist/release make release
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: chancery-${{ github.ref_name }}
          path: dist/release
          if-no-files-found: error

  # A job of its own, so that the build scripts of dependencies never see the key or a token that can write.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: chancery-${{ github.ref_name }}
          path: dist/release
      - name: Sign the checksums and the RPMs
        env:
          KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          if [ -n "$KEY" ]; then
            printenv KEY | env -u KEY scripts/sign dist/release
          else
            echo "::warning::The release is not signed, because the secret RELEASE_SIGNING_KEY is not set."
          fi
      - name: Publish the release
        working-directory: dist/release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum --check --quiet SHA256SUMS
          case "$GITHUB_REF_NAME" in *-*) prerelease=true ;; *) prerelease=false ;; esac
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$prerelease" --notes-file CHANGES.md ./*
