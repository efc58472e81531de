name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  archives:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # The oldest supported Rust, so that each release proves it.
      RUSTUP_TOOLCHAIN: 1.89.0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
      - run: pip install cargo-zigbuild==0.24.1 ziglang==0.17.1
      - run: .ci/release
      - uses: actions/upload-artifact@v5
        with:
          name: archives
          path: target/archives
          if-no-files-found: error
