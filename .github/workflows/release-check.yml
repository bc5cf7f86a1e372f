name: Release check
on:
  schedule:
    - cron: '17 2 * * *'
  workflow_call:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        part: [deny, advisories, macos, dashboard, compat, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The package test needs Debian, and boots systemd in namespaces.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 2g
      # Its overlay mounts cannot be on the container's own overlayfs.
      volumes: ['/tmp', '/var/tmp']
    env:
      CI: 'true'
    steps:
      - uses: actions/checkout@v7
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make release-check PARTS=${{ matrix.part }}
