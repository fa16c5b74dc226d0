# Builds and tests the packages for x86-64 and arm64. If both pass, it publishes those of a tag: see packaging/publish.py.
# A run that you start by hand publishes nothing.
# The programs need the C library of the container or a newer one, so the container is Debian 12.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

# Two runs for one tag would mix their files.
concurrency: release-${{ github.ref }}

env:
  # A fresh clone never uses the data for incremental builds.
  CARGO_INCREMENTAL: 0
  # The container runs as root, and the clone belongs to the user of the runner.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"

jobs:
  packages:
    name: ${{ matrix.architecture }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - architecture: x86_64
            runner: ubuntu-24.04
          - architecture: aarch64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # The check boots systemd and runs the image.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask release-tag "$GITHUB_REF_NAME"
        if: github.event_name == 'push'
      # Installs Python, and later Compose.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          environment-name: tools
          create-args: python=3.14
      - run: cargo xtask verify --install features packages
        shell: micromamba-shell {0}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/packages/
          if-no-files-found: error
          # For a repeated job.
          overwrite: true

  publish:
    needs: packages
    permissions:
      contents: write
      packages: write
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.100-bookworm
      # Buildah mounts file systems.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Makes a folder for each architecture.
      - uses: actions/download-artifact@v4
        with:
          path: target/downloads
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          environment-name: tools
          create-args: python=3.14
      # Compiles and installs all that the next step needs, without the token.
      - run: cargo xtask publish --install --dry-run
        shell: micromamba-shell {0}
      - run: cargo xtask publish "$GITHUB_REF_NAME"
        shell: micromamba-shell {0}
        if: github.event_name == 'push'
        env:
          GH_TOKEN: ${{ github.token }}
