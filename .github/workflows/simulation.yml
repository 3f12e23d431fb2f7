# Runs the simulator and the model checker, which need only a Rust toolchain.
# Each run uses new seeds. A failing seed is printed with the command that replays it.
name: Simulation and model checking
on:
  push:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: Number of seeds to simulate
        default: "5000"

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - name: Simulate the core
        run: |
          from=$((GITHUB_RUN_NUMBER * 1000000))
          cargo sim sweep --seeds $from..$((from + ${{ inputs.seeds || 2000 }})) --junit sweep.xml
      - name: Simulate the agent's event loop
        if: ${{ !cancelled() }}
        run: |
          from=$((GITHUB_RUN_NUMBER * 1000000))
          cargo sim driver --seeds $from..$((from + 500)) --junit driver.xml
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: simulation
          path: |
            *.xml
            sim/regressions/*
            target/sim/*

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
