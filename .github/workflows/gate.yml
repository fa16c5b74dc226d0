# The checks that each change must pass: see CONTRIBUTING.md.
name: gate

on:
  push:
    branches: [main]
  pull_request:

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
  verify:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: [lints, tests, system]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      # Tests kill processes, and somebody must reap them.
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The Python of `actions/setup-python` needs a newer C library than this container has.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          environment-name: tools
          create-args: python=3.14
      # Keeps the compiled dependencies of each stage until Cargo.lock or the compiler changes.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.stage }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo xtask verify --install "$STAGE"
        shell: micromamba-shell {0}
        env:
          STAGE: ${{ matrix.stage }}
