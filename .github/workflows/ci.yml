name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.head_ref || github.sha }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The fault tests need root on Debian, and create network namespaces.
    container:
      image: rust:bookworm
      options: --privileged --init
    # The same values as in .ci/run.
    env:
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_CHECKED_CODEGEN_UNITS: 1
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      # Debian's Go, Node, Java and Python are too old for the clients.
      - uses: actions/setup-go@v6
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: actions/setup-python@v6
        with: { python-version-file: .python-version }
      - run: cargo xtask test --full
      - uses: actions/upload-artifact@v5
        if: failure()
        with: { name: logs, path: target/xtask/*.log }
  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask deny
