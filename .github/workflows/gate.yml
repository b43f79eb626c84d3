# Runs the gate, `.ci/run`, on each push to main and each pull request.
name: gate
on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      # A fixed compiler, because each new one brings lints of its own.
      image: rust:1.100-trixie
      # The tests with several hosts make network namespaces, and need an init that reaps their processes.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      # The container's own /tmp is an overlay, on which some tests of the disk would be skipped, and so fail.
      - run: TMPDIR=$RUNNER_TEMP .ci/run
