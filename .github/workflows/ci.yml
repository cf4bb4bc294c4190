name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install
      # Chromium's sandbox needs user namespaces.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: bash .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    # Some tests need Linux. Remove this line when CI passes on a Mac.
    continue-on-error: true
    env:
      HIGHWATER_DEMO_PYTHON: /opt/homebrew/bin/python3
      SQLITE3_LIB_DIR: /opt/homebrew/opt/sqlite/lib
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install
      - run: brew install gnu-tar nginx python sqlite
      - run: echo /opt/homebrew/opt/sqlite/bin >> "$GITHUB_PATH"
      - run: cargo xtask test --all
