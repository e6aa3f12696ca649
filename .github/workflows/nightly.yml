name: Nightly
on:
  schedule:
    - cron: "17 18 * * *"
  workflow_dispatch:
permissions:
  contents: read
concurrency: nightly
jobs:
  nightly:
    # A hosted runner ends a job after six hours. This runner is a disposable Debian machine with rustup, run as root.
    runs-on: [self-hosted, linux, x64]
    # The limits of the steps of `cargo xtask nightly` add up to less, and each step records its own result.
    timeout-minutes: 1800
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-go@v6
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: actions/setup-python@v6
        with: { python-version-file: .python-version }
      - run: cargo xtask nightly
      - uses: actions/upload-artifact@v5
        if: always()
        with: { name: report, path: torture/results/nightly.jsonl }
  # An advisory can appear without a commit.
  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask deny
