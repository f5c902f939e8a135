# The checks that every change must pass. They are defined in loadtests/suites.toml, and run the same way on a developer's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    # Three times the 45 minutes that .ci/run may take on two idle cores.
    timeout-minutes: 135
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # Some commands run only if their files differ from main.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      # Installs the version in rust-toolchain.toml, which is part of the cache's key.
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: shared/go/go.mod
      - uses: mamba-org/setup-micromamba@v2
      # The manual's examples run in network namespaces.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - run: .ci/macos dev "$RUNNER_TEMP/packages"
