# The runs that take too long for each change. They are defined in loadtests/suites.toml, and .ci/nightly runs them on one machine.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      occasion:
        description: The occasion in loadtests/suites.toml, such as release.
        type: string
        required: true

permissions:
  contents: read

env:
  OCCASION: ${{ inputs.occasion || 'night' }}

jobs:
  table:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      suites: ${{ steps.read.outputs.suites }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - id: read
        run: |
          suites=$(loadtests/run --when "$OCCASION" --json)
          echo "suites=$suites" >> "$GITHUB_OUTPUT"

  suite:
    needs: table
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.table.outputs.suites) }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # Some suites fetch from the clone, or build an earlier release.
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
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: shared/go/go.mod
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.suite }}
      # The chart's Job runs in namespaces.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # Each run has its own seeds, and repeating a run repeats them. The log names every seed that fails.
      - run: RUN=$GITHUB_RUN_NUMBER loadtests/run --when "$OCCASION" ${{ matrix.suite }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: nightly-${{ matrix.suite }}
          overwrite: true
          if-no-files-found: ignore
          path: |
            target/summary.json
            target/REPORT.md
            target/*.svg
            loadtests/benchmarks/berth-bench/out/*/cost.md
            loadtests/benchmarks/berth-bench/out/*/callgrind/*.out
            loadtests/fuzz/artifacts
