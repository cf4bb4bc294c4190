name: Weekly

on:
  schedule:
    - cron: "43 4 * * 0"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"
  CARGO_PROFILE_DEV_DEBUG: "false"

jobs:
  check:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        # `apt` and `conda` name the packages that `--install` does not cover.
        include:
          # CI runs these two on its own build, and so never uses the profile `unoptimized`.
          - command: demo --install
          - command: test --install
          - command: stress sweep --install
          - command: stress model
          - command: stress failover --install
          - command: stress switch --install
            apt: haproxy
          - command: stress orchestrate
            conda: kubernetes-helm
            root: true
          - command: interop suite --install --cluster
          - command: interop applications --install
          - command: interop sqlite-newest --install
          - command: interop sqs --install
          - command: interop openapi
          - command: interop moves
          - command: interop s3
            conda: seaweedfs
          - command: interop compare-pds
          - command: interop pds-identity
          - command: interop pds-takeover
          - command: interop monitoring --install
          - command: interop manifests
            conda: kubernetes-helm kubernetes-client kubernetes-server etcd docker-compose
            root: true
          - command: release install-test
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install
      # Chromium's sandbox needs user namespaces.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo apt-get update && sudo apt-get install -y libsqlite3-dev python3-venv sqlite3 ${{ matrix.apt }}
      - if: matrix.conda
        run: |
          micromamba create --yes --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge ${{ matrix.conda }}
          echo "$RUNNER_TEMP/tools/bin" >> "$GITHUB_PATH"
      - if: ${{ !matrix.root }}
        run: cargo xtask ${{ matrix.command }}
      - if: matrix.root
        run: sudo --preserve-env env "HOME=$HOME" "PATH=$PATH" cargo xtask ${{ matrix.command }}

  cost:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install
      - run: sudo apt-get update && sudo apt-get install -y libsqlite3-dev python3-venv valgrind
      # Counts depend on the processor, so the baseline must come from this runner.
      - name: Count the commit that last recorded the baseline
        run: |
          git checkout "$(git log -1 --format=%H -- bench/cost.json)"
          cargo xtask cost --record
          cp bench/cost.json "$RUNNER_TEMP"
          git checkout --force "$GITHUB_SHA"
          cp "$RUNNER_TEMP/cost.json" bench
      - run: cargo xtask report cost
