# Runs the checks that rarely find anything, and those whose result can change without a commit.
name: Nightly

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.step }}
    strategy:
      fail-fast: false
      matrix:
        step: [advisories, all_integration, all_browser, all_interop, upgrades, simulations, new_seeds, mutants, idle, slow_links, other_browsers, page_setups, fuzzing, runtimes, manifests, wagtail, orms]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests build released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.step }}
      # The rings of all glommio servers count towards one limit on locked memory, from which only root is exempt.
      - name: Run .ci/run
        run: |
          sudo prlimit --pid $$ --memlock=unlimited
          .ci/run tools ${{ matrix.step }}
      - if: failure() && matrix.step == 'fuzzing'
        uses: actions/upload-artifact@v6
        with:
          name: failing-inputs
          path: |
            target/fuzz/*/fuzz.log
            target/fuzz/*/crash-*
            target/fuzz/*/timeout-*
            target/fuzz/*/oom-*
