# All longer checks, one job for each, with new seeds in each run. The list is in testing/xtask/src/checks.rs.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  # A fresh clone never uses the data for incremental builds.
  CARGO_INCREMENTAL: 0
  # The container runs as root, and the clone belongs to the user of the runner.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  list:
    outputs:
      names: ${{ steps.list.outputs.names }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(cargo xtask verify --long --list --json)" >> "$GITHUB_OUTPUT"

  check:
    needs: list
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # Checks mount file systems and make network namespaces.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The check `upgrade` builds the last release.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # Installs Python, and later actionlint, SeaweedFS and Kubernetes for the checks that need them.
      # Only `links` gets GCC 16, because the other checks build against the libraries of Debian.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          environment-name: tools
          create-args: python=3.14 ${{ matrix.name == 'links' && 'gcc=16' || '' }}
      - run: cargo xtask verify --install --seed "$GITHUB_RUN_NUMBER" "$CHECK"
        shell: micromamba-shell {0}
        env:
          CHECK: ${{ matrix.name }}

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask advisories
