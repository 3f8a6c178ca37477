name: ci

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal --component clippy,rustfmt --target wasm32-unknown-unknown "$rust"
          rustup default "$rust"
      # The script installs packages, and tests mount file systems and divide networks. sudo resets PATH and HOME, by which
      # rustup and its toolchains are found.
      - name: Check the format, the lints and the tests
        run: sudo env "PATH=$PATH" "RUSTUP_HOME=$(rustup show home)" "CARGO_HOME=${CARGO_HOME:-$HOME/.cargo}" .ci/run quick

  # A job of its own, so that a new advisory does not hide the result of the tests.
  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal "$rust"
          rustup default "$rust"
          cargo install --locked --debug cargo-deny@0.19.0
      - name: Check advisories, bans, licences and sources
        run: cargo deny --locked check
