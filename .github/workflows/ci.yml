name: CI
on:
  push:
    branches: ['**']
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # The scripts install Debian's packages, and some tests mount file systems and create network namespaces.
    container:
      image: rust:1.96-bookworm
      options: --init --privileged --shm-size 2g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # .ci/run never asks rustup to download.
      - run: |
          rustup component add clippy rustfmt
          rustup target add wasm32-unknown-unknown aarch64-apple-darwin
          rustup toolchain install "$(bash -c '. scripts/say.sh && oldest_rust')" --profile minimal --target wasm32-unknown-unknown
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The system's Bash, make and tools come before Homebrew's.
      - run: PATH="/usr/bin:/bin:$PATH" scripts/test-quick-start.sh
