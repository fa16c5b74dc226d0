# Builds the packages of a tag, installs and runs them, and keeps them as an artifact. It publishes nothing.
# The programs need the C library of the container or a newer one, so the container is Debian 12.
name: release

on:
  push:
    tags: ["v*"]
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
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The check boots systemd and runs the image.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Installs Compose.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: cargo xtask verify --install features packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages/
          if-no-files-found: error
