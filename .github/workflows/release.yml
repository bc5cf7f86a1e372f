name: Release
on:
  push:
    tags: ['**']
permissions:
  contents: write
jobs:
  dist:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make dist
      # A release cannot have a directory.
      - name: Pack the tutorial's example
        run: tar --create --gzip --remove-files --file example.tar.gz example
        working-directory: target/dist
      - name: Attach the files to the tag's release
        run: |
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md."
          gh release upload "$GITHUB_REF_NAME" target/dist/* --clobber
        env:
          GH_TOKEN: ${{ github.token }}
