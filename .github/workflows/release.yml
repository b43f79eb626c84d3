# Builds the files of `.ci/release` for a tag such as v0.1.1, and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v[0-9]*"]

jobs:
  build:
    runs-on: ubuntu-latest
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/release
      - uses: actions/upload-artifact@v7
        with:
          name: download
          path: target/download

  publish:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: download
          path: download
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes download/*
        env:
          GH_TOKEN: ${{ github.token }}
