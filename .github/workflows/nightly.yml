# Searches for bugs that take too long to find in CI: new seeds of the simulation, fuzzing, and advisories for dependencies.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        search: [seeds, planted]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - run: cargo build --locked --profile simulation --package berth-simulation
      # Each run has its own range, and repeating a run repeats its seeds. The log names every seed that fails.
      - name: Run new seeds
        if: matrix.search == 'seeds'
        run: |
          from=$((1000000 + GITHUB_RUN_NUMBER * 1000))
          target/simulation/berth-simulate --seeds "$from..$((from + 1000))" --jobs "$(nproc)" --summary summary.json | tee simulation.log
      - name: Check that every planted bug is caught
        if: matrix.search == 'planted'
        run: target/simulation/berth-simulate --planted all --jobs "$(nproc)" | tee simulation.log
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: simulation-${{ matrix.search }}
          overwrite: true
          path: |
            simulation.log
            summary.json

  power-cuts:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - name: Cut the power of a replica with new seeds
        run: |
          seeds="$((GITHUB_RUN_NUMBER * 5000))..$((GITHUB_RUN_NUMBER * 5000 + 5000))"
          BERTH_CRASH_SEED=$seeds BERTH_DELETION_SEED=$seeds BERTH_INSTALL_SEED=$seeds cargo test --locked -p berth-node-shard --test replica

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: loadtests/fuzz/run.sh 600
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: fuzz-findings
          overwrite: true
          path: loadtests/fuzz/artifacts

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny --workspace --locked check advisories
