# Checks Cargo.lock against the RustSec database. .cargo/deny.toml has the exceptions.
name: advisories

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install --no-self-update
      - run: cargo install --locked cargo-deny@0.22.3
      - run: cargo deny --locked --workspace check advisories
