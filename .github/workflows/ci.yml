name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: always
  CARGO_INCREMENTAL: "0"

jobs:
  verify:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ matrix.steps == '' && 90 || 180 }}
    strategy:
      fail-fast: false
      matrix:
        steps: ["", --extended]
    steps:
      - uses: actions/checkout@v4
        with:
          # The steps `manual`, `versions` and `upgrade` need the commit of the last release.
          fetch-depth: 0
      - run: |
          version=$(sed -n 's/^rust=//p' .ci/run)
          rustup toolchain install "$version" --profile minimal --component rustfmt --component clippy \
            --target aarch64-apple-darwin --target x86_64-pc-windows-msvc
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/windlass-ci
            target
          key: cargo-${{ runner.os }}${{ matrix.steps }}-${{ hashFiles('Cargo.lock') }}
      # It installs the S3 servers for the tests of the backup.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The tests of power cuts, full disks, networks and memory limits need root, and fail without it.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ matrix.steps }}
      # The cache is saved without root.
      - run: sudo chown --recursive "$USER" ~/.cargo ~/.cache target

  # The README's commands on a Mac, with a debug build. The test suite needs Linux.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - run: |
          version=$(sed -n 's/^rust=//p' .ci/run)
          rustup toolchain install "$version" --profile minimal --no-self-update
          cargo "+$version" build --locked --package windlass-scheduler --bin windlass
      - run: deploy/dist --binary target/debug/windlass python npm archive
      - run: python -m unittest discover --start-directory deploy/tests --pattern test_install.py --verbose

  # deploy/check runs the same version, but only where micromamba is installed.
  actionlint:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: docker://rhysd/actionlint:1.7.12

  # The oldest compiler that Cargo.toml promises.
  msrv:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --workspace --locked
