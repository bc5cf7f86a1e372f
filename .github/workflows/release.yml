name: Release
on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+', '[0-9]+.[0-9]+.[0-9]+']
permissions:
  contents: write
jobs:
  check:
    uses: ./.github/workflows/release-check.yml
  dist:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag names this release
        run: |
          version=${GITHUB_REF_NAME#v}
          if ! grep -qxF "version = \"$version\"" Cargo.toml || ! grep -qxF "## $version" CHANGELOG.md; then
            echo "::error::the tag $GITHUB_REF_NAME needs version $version in Cargo.toml, and the heading '## $version' in CHANGELOG.md"
            exit 1
          fi
      - run: make dist
      - name: Attach the files to the tag's release
        run: |
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md."
          awk '{ print "target/dist/" $2 }' target/dist/SHA256SUMS |
            xargs gh release upload "$GITHUB_REF_NAME" --clobber target/dist/SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
  macos:
    needs: dist
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The system's Bash, make and tools come before Homebrew's.
      - run: PATH="/usr/bin:/bin:$PATH" scripts/test-quick-start.sh
      - run: make build
      - name: Collect the licence notices, which needs Bash 4 and sha256sum
        run: |
          brew install bash coreutils
          "$(brew --prefix)/bin/bash" scripts/notices.sh >THIRD-PARTY-NOTICES
      - name: Attach the binary to the tag's release
        run: |
          archive=grapevine-${GITHUB_REF_NAME#v}-aarch64-macos.tar.gz
          target/release/grapevine --version
          tar -czf "$archive" LICENSE THIRD-PARTY-NOTICES -C target/release grapevine
          shasum -a 256 "$archive" >"$archive.sha256"
          gh release upload "$GITHUB_REF_NAME" --clobber "$archive" "$archive.sha256"
        env:
          GH_TOKEN: ${{ github.token }}
