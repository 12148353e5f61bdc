name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [chaos MINUTES=60, random STATEMENTS=10000, test-long, test-clients]
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100.1-bookworm
      # The full-disk tests mount a small file system.
      options: --init --privileged --shm-size 1g
    timeout-minutes: 350
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make ${{ matrix.target }}

  macos:
    runs-on: macos-15
    timeout-minutes: 180
    env:
      CARGO_BUILD_JOBS: "2"
      CARGO_INCREMENTAL: "0"
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
      # Without --help, the demo would serve until it is stopped.
      - run: make demo ARGS=--help
