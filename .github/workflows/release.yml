# Builds the packages for x86-64 and Arm. For a tag, it attaches them to a draft release, which a maintainer publishes.
name: release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check that the tag names the package version
        if: github.ref_type == 'tag'
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends python3-venv rpm
          rustup toolchain install 1.95.0 --profile minimal
          rustup default 1.95.0
      - run: cargo xtask package
      - name: Check that no format was skipped
        working-directory: target/package
        run: ls ./*.tar.gz ./*.deb ./*.rpm ./*.whl ./*.tgz SHA256SUMS
      - name: Run the demo from the RPM, with glibc 2.28
        run: >-
          docker run --rm --init --volume "$PWD/target/package:/packages:ro" almalinux:8
          sh -ec 'rpm --install /packages/*.rpm; rowen demo'
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7
        with:
          name: ${{ matrix.runner }}
          path: target/package/
          if-no-files-found: error

  draft:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8
        with:
          path: artifacts
      # Both architectures have the Helm chart. If the copies differ, one of their checksums fails.
      - name: Merge the packages and their checksums
        run: |
          mkdir release
          for directory in artifacts/*/; do cp "$directory"* release; done
          sort --unique artifacts/*/SHA256SUMS >release/SHA256SUMS
          cd release
          sha256sum --check SHA256SUMS
      - name: Create a draft release
        if: github.ref_type == 'tag'
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: >-
          gh release create "$GITHUB_REF_NAME" release/* --draft --verify-tag --title "Rowen ${GITHUB_REF_NAME#v}"
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md) for the upgrade steps."
