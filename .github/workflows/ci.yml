name: CI

on:
  push:
    branches: [main]
  pull_request:

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    # The slow tests need Debian's packages, and root with namespaces and cgroups. Their daemons need an init that reaps them.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      # Overlay mounts cannot be made on the container's own overlay.
      volumes: [/tmp]
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
