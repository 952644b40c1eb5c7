name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 1 * * *" # for the soak, and because a vulnerability can become known without any commit

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        parts: [test, slow, fleet race] # together, all parts of .ci/run
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: golang:1.26-bookworm
      options: --privileged # the tests boot systems, and mount disks
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build the earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v5 # Go finds its results by their sources, so an older cache only saves less time
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/golangci-lint
            /go/pkg/mod
          key: go-${{ matrix.parts }}-${{ hashFiles('**/go.sum', 'tools.mk') }}-${{ github.sha }}
          restore-keys: go-${{ matrix.parts }}-${{ hashFiles('**/go.sum', 'tools.mk') }}-
      - run: .ci/run ${{ matrix.parts }}

  gate: # one status for a branch protection rule to require
    if: always() && github.event_name != 'schedule'
    needs: tests
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - run: test '${{ needs.tests.result }}' = success

  soak:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: golang:1.26-bookworm
      options: --privileged # the tests boot systems, and mount disks
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build the earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v5 # Go finds its results by their sources, so an older cache only saves less time
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/golangci-lint
            /go/pkg/mod
          key: go-${{ github.job }}-${{ hashFiles('**/go.sum', 'tools.mk') }}-${{ github.sha }}
          restore-keys: go-${{ github.job }}-${{ hashFiles('**/go.sum', 'tools.mk') }}-
      - uses: actions/cache/restore@v5 # each night goes on where the last has ended
        with:
          path: bin/verify
          key: soak-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: soak-
      - run: make soak FOR=4h
        timeout-minutes: 345
      - run: find bin/verify -name "*.log" -mtime +30 -delete
        if: always()
      - uses: actions/cache/save@v5
        if: always()
        with:
          path: bin/verify
          key: soak-${{ github.run_id }}-${{ github.run_attempt }}
      - uses: actions/upload-artifact@v6 # make verify reads it before a release
        if: always()
        with:
          name: soak
          path: bin/verify

  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26" # make fetches the toolchains of a release, which tools.mk names
          cache: false
      - run: make vulnerabilities
