name: fuzz

on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - run: tests/checks/fuzz/run --seconds 150
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: failing-inputs
          path: tests/checks/fuzz/artifacts
