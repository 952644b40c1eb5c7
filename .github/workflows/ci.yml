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
      image: golang:1.27-bookworm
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
    permissions:
      contents: read
      actions: read # to download the previous night's results
    container:
      image: golang:1.27-bookworm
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
      # Each night continues from the previous results. They are kept as an artifact, because the Go caches could evict a
      # cache entry, and with it the record of a failure that must block the release.
      - id: previous
        uses: actions/github-script@v8
        with:
          result-encoding: string
          script: |
            const artifacts = await github.paginate(github.rest.actions.listArtifactsForRepo, { ...context.repo, name: "soak" });
            const isFromMain = (run) => run.head_branch === "main" && run.head_repository_id === run.repository_id;
            const usable = artifacts.filter((a) => !a.expired && isFromMain(a.workflow_run));
            usable.sort((a, b) => b.created_at.localeCompare(a.created_at));
            return usable[0]?.workflow_run.id ?? "";
      - uses: actions/download-artifact@v7
        if: steps.previous.outputs.result != ''
        with:
          name: soak
          path: bin/verify
          run-id: ${{ steps.previous.outputs.result }}
          github-token: ${{ github.token }}
      - run: test/tools.sh nodejs "$RUNNER_TEMP/nodejs" && echo "$RUNNER_TEMP/nodejs" >>"$GITHUB_PATH"
      - id: soak
        run: make soak FOR=4h
        timeout-minutes: 345
      - run: find bin/verify -name "*.log" -mtime +30 -delete
        if: always()
      - uses: actions/upload-artifact@v6 # make verify reads it before a release
        if: always() && steps.soak.outcome != 'skipped' # after a failed download, don't replace the history with part of it
        with:
          name: soak
          path: bin/verify
          overwrite: true # for a rerun of this job

  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27" # make fetches the toolchain of a release, which tools.mk names
          cache: false
      - run: make vulnerabilities
