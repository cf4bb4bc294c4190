name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        command:
          - stress simulate
          - stress chaos
          - stress fuzz
          - release upgrade
          - release portable
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install
      - run: sudo apt-get update && sudo apt-get install -y libsqlite3-dev python3-venv sqlite3
      - run: cargo xtask ${{ matrix.command }}
      - if: failure() && matrix.command == 'stress fuzz'
        uses: actions/upload-artifact@v5
        with:
          name: fuzz-failures
          path: target/fuzz/failures

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo install --locked cargo-deny
      - run: cargo deny check advisories
