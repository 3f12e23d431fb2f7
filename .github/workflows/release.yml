# Builds the packages for a tag such as v0.1.0, and attaches them to a draft release.
# A manual run only builds them.
name: Release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        # The executable needs the C library of the system that built it, so use the oldest runners.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - name: Build the packages
        run: |
          SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) cargo package-release
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: test "$(target/dist/primacy --version)" = "primacy ${GITHUB_REF_NAME#v}"
      - name: Install the .deb
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends ./target/packages/*.deb
          primacy --version
          primacy-sim --version
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages/
          if-no-files-found: error

  release:
    if: github.ref_type == 'tag'
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum primacy* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes primacy* SHA256SUMS
