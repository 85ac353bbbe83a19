name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The level `full`, and the stage `new-seeds` beside it, each Monday.
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
    inputs:
      level:
        description: The level of scripts/test
        type: choice
        options: [long, full]
      seed:
        description: AMQP_SEED for the job new-seeds, which runs beside the level full. Leave it empty for new seeds
        type: string

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # Takes the stages from scripts/test, so that they are listed in one place.
  stages:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        env:
          LEVEL: ${{ github.event_name == 'schedule' && 'full' || inputs.level || 'long' }}
        run: |
          list=$(scripts/test --list)
          names=$(sed -n "s/^$LEVEL: *//p" <<< "$list" | jq --raw-input --compact-output --exit-status 'split(" ")')
          echo "names=$names" >> "$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: stages
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.stages.outputs.names) }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # The version in scripts/rust-version, whose lints and wording are fatal.
      image: rust:1.100-bookworm
      # Tests wait for the processes of RabbitMQ nodes to disappear, so something has to reap them.
      options: --init
    env:
      # The stage `live` is a part of `long` here, so it must not take another RabbitMQ.
      AMQP_STRICT: 1
    steps:
      - uses: actions/checkout@v4
        with:
          # scripts/released-programs needs the released commit.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - if: matrix.stage == 'tools'
        uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.stage }}
      - run: scripts/test "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}

  # The README's two commands as a newcomer runs them: on Ubuntu, where RabbitMQ comes from conda-forge. A newer Rust's lints are only printed.
  compilers:
    name: Rust ${{ matrix.rust }}
    strategy:
      fail-fast: false
      matrix:
        # The first is `rust-version` in Cargo.toml.
        rust: ["1.100", stable]
    runs-on: ubuntu-latest
    timeout-minutes: 45
    env:
      RUSTUP_TOOLCHAIN: ${{ matrix.rust }}
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: scripts/demo
      - run: scripts/test
      - run: cargo test --locked -p amqp-misuse -- --nocapture
      # The README also installs these programs, and the commands above do not build all of them.
      - run: cargo check --locked -p amqp-conformance -p amqp-broker -p amqp-trace

  # The jobs above have fixed seeds, and gate a release. This one looks for faults that those seeds miss.
  new-seeds:
    if: github.event_name == 'schedule' || inputs.level == 'full'
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: scripts/test new-seeds
        env:
          # Each run has a new number, and a re-run keeps it.
          AMQP_SEED: ${{ inputs.seed || github.run_number }}

  portable:
    name: cargo test on ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --no-fail-fast
      - run: cargo check --locked -p amqp-examples --all-targets
      # The tests of these tools need Linux.
      - run: cargo build --locked -p amqp-conformance -p amqp-trace
