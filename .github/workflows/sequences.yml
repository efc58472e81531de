name: Sequences

on:
  schedule:
    - cron: "43 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fresh-seeds:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Choose seeds that no earlier run has used
        run: |
          first=$(((GITHUB_RUN_NUMBER + 1) * 1000))
          echo "KWDB_SCALE_SEEDS=$first..$((first + 1000))" | tee -a "$GITHUB_ENV" "$GITHUB_STEP_SUMMARY"
      - run: cargo test --release --locked -p kwdb-scale --test sequences -- --ignored
