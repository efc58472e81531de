name: Dependencies

on:
  pull_request:
    paths: ["**/Cargo.toml", Cargo.lock, deny.toml]
  # Advisories appear without a change of ours.
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  deny:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install cargo-deny@0.19.0 --locked
      - run: cargo deny --locked check
