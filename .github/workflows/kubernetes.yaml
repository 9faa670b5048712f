# Runs the demonstration on a real kind. The runner has Docker, kubectl and Helm.
name: kubernetes

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  demo:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install --no-self-update
      - run: go install sigs.k8s.io/kind@v0.33.0
      - run: cargo xtask demo --kubernetes --driver kind
