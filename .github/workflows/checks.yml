# Runs the steps of .ci/run as parallel jobs, on pull requests, on main and before a release.
name: Checks

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    name: ${{ matrix.steps }}
    strategy:
      fail-fast: false
      matrix:
        steps:
          - formatting script_lints mutant_table workflows dependencies lints documentation
          - build quick_tests portable_poller cluster_demo packaging
          - integration
          - upgrades
          - servers browser browser_deployments
          - servers interop python_package
          - instructions installation
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests build released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.steps }}
      # The rings of all glommio servers count towards one limit on locked memory, from which only root is exempt.
      - name: Run .ci/run
        run: |
          sudo prlimit --pid $$ --memlock=unlimited
          .ci/run tools ${{ matrix.steps }}
