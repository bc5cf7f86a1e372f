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
          rustup target add wasm32-unknown-unknown
          rustup toolchain install "$(bash -c '. scripts/say.sh && oldest_rust')" --profile minimal --target wasm32-unknown-unknown
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
