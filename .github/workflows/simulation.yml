# Runs the simulator and the model checker, which need only a Rust toolchain.
# Each commit gets new seeds, which four jobs share. A failing seed is printed with the command that replays it.
name: Simulation and model checking
on:
  push:
  workflow_dispatch:
    inputs:
      seeds:
        description: Number of seeds to simulate
        default: "20000"

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    env:
      SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
      SEEDS: ${{ inputs.seeds || 20000 }}
    steps:
      - uses: actions/checkout@v4
      - name: Simulate the core
        run: cargo sim sweep --commit-seeds "$SEEDS" --shard "$SHARD" --out results --junit sweep.xml
      - name: Simulate the agent's event loop
        if: ${{ !cancelled() }}
        run: cargo sim driver --commit-seeds 2000 --shard "$SHARD" --out results --junit driver.xml
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: simulation-${{ matrix.shard }}
          path: |
            *.xml
            results/

  model:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: cargo model check --junit model.xml
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: model
          path: model.xml
