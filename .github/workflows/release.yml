name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  compatibility:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: sudo apt-get update && sudo apt-get install -y libsqlite3-dev python3-venv sqlite3
      - run: cargo install --locked cargo-semver-checks
      - run: cargo xtask release semver
      - run: cargo xtask release upgrade

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    env:
      TARGETS: >-
        x86_64-unknown-linux-gnu
        aarch64-unknown-linux-gnu
        x86_64-unknown-linux-musl
        aarch64-unknown-linux-musl
        x86_64-apple-darwin
        aarch64-apple-darwin
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install
      - run: rustup component add llvm-tools
      - run: sudo apt-get update && sudo apt-get install -y libsqlite3-dev
      - name: Build the packages
        run: |
          options=()
          for target in $TARGETS; do
            rustup target add "$target"
            options+=(--target "$target")
          done
          cargo xtask release dist "${options[@]}"
      - run: cargo xtask release dist-test --install
      - uses: actions/upload-artifact@v5
        with:
          name: packages
          path: target/dist
          if-no-files-found: error

  draft:
    needs: [ci, compatibility, packages]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
