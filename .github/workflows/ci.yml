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
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts install Debian's packages, and some tests mount file systems and create network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 2g
      # The container's own files are on overlayfs, where a peer cannot tell that a file is open.
      volumes: ['/tmp']
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # .ci/run never asks rustup to download.
      - run: |
          rustup component add clippy rustfmt
          rustup target add wasm32-unknown-unknown
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The system's Bash, make and tools come before Homebrew's.
      - run: PATH="/usr/bin:/bin:$PATH" scripts/test-quick-start.sh
