name: Checks

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100.1-bookworm
      # The full-disk tests mount a small file system.
      options: --init --privileged --shm-size 1g
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  licenses:
    runs-on: ubuntu-24.04
    container: rust:1.100.1-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --locked --debug cargo-deny@0.19.0
      - run: make licenses
