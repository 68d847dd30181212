name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Pushes and pull requests run .ci/run. Scheduled and manual runs take the long tier.
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    container:
      image: rust:1.100.1-bookworm
      # Tests create namespaces and mounts. Kubernetes cannot stack its images on the container's overlay, so /tmp is a volume.
      options: --privileged --init
      volumes: [/tmp]
    env:
      IS_LONG: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
      # The image's toolchain. rust-toolchain.toml would select the newest, with new lints and another size of `core`.
      RUSTUP_TOOLCHAIN: 1.100.1
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - uses: actions/setup-python@v5
        with: {python-version-file: .python-version}
      - uses: actions/setup-node@v4
        with: {node-version: 26}
      - uses: actions/setup-java@v4
        with: {distribution: temurin, java-version: 25}
      # deploy/setup.sh takes MediaMTX, Kubernetes and Helm from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/edgeflow
            /usr/local/cargo/registry
          key: rust-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'deploy/*.sh') }}
      - if: env.IS_LONG == 'false'
        run: bash .ci/run
      - if: env.IS_LONG == 'true'
        run: CARGO_TARGET_DIR="$HOME/.cache/edgeflow/target" make lint-builds test-long
