# Pushing a tag such as v1.2.3 builds and publishes a release. Starting the workflow by hand builds the same files and publishes
# nothing. All addresses are derived from the repository in which the workflow runs.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"
  REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}

jobs:
  checks:
    uses: ./.github/workflows/checks.yml

  versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.versions.outputs.version }}
      rust: ${{ steps.versions.outputs.rust }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Check that the tag, the crates and the npm package have the same version
        id: versions
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          npm_version=$(node -p 'require("./clients/js/package.json").version')
          if [ "$npm_version" != "$version" ]; then
            echo "::error::Cargo.toml has version $version, but clients/js/package.json has $npm_version."
            exit 1
          fi
          if [ "$GITHUB_EVENT_NAME" = push ] && [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::Cargo.toml has version $version, but the tag is $GITHUB_REF_NAME."
            exit 1
          fi
          echo "version=$version" >>"$GITHUB_OUTPUT"
          echo "rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)" >>"$GITHUB_OUTPUT"

  server:
    needs: [checks, versions]
    strategy:
      fail-fast: false
      matrix:
        include:
          # Static linking lets one Linux binary run on any distribution and in an empty image. On Windows it removes the need
          # for the Visual C++ runtime.
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu, rustflags: -C target-feature=+crt-static }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu, rustflags: -C target-feature=+crt-static }
          - { runner: macos-15-intel, target: x86_64-apple-darwin, rustflags: "" }
          - { runner: macos-15, target: aarch64-apple-darwin, rustflags: "" }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc, rustflags: -C target-feature=+crt-static }
    runs-on: ${{ matrix.runner }}
    # Only Linux runs all tests, so a failure elsewhere leaves that platform's files out of the release.
    continue-on-error: ${{ !contains(matrix.target, 'linux') }}
    # The slow steps have shorter limits, because a job that reaches its own is cancelled, which would stop the whole release.
    timeout-minutes: 150
    env:
      TARGET: ${{ matrix.target }}
      WRS_BIN: target/${{ matrix.target }}/dist/wrs${{ contains(matrix.target, 'windows') && '.exe' || '' }}
    steps:
      - name: Keep line endings, because the server embeds its pages
        run: git config --global core.autocrlf false
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install Rust
        env:
          RUST: ${{ needs.versions.outputs.rust }}
        run: rustup toolchain install "$RUST" --profile minimal --no-self-update && rustup default "$RUST"
      - name: Install the tools for the profile-guided build and the image
        if: runner.os == 'Linux'
        run: |
          rustup component add llvm-tools
          sudo apt-get update -qq
          sudo apt-get install -y -qq buildah libc6-dev libcap2-bin nats-server redis-server
      # The previous step has updated glibc, because Ubuntu serves only the source of its current version.
      - name: Pack the source of glibc, which the LGPL requires beside a static binary
        if: runner.os == 'Linux'
        env:
          VERSION: ${{ needs.versions.outputs.version }}
        run: |
          file=wrs-$VERSION-$(uname -m)-glibc-source.tar
          scripts/pack-glibc-source "dist/$file" "$REPOSITORY_URL/releases/download/v$VERSION/$file"
      - name: Build the server
        timeout-minutes: 120
        env:
          RUSTFLAGS: ${{ matrix.rustflags }}
        run: |
          if [ "$RUNNER_OS" = Linux ]; then
            scripts/build-optimized
          else
            cargo build --profile dist --locked --package wrs --target "$TARGET"
          fi
      - name: Run the smoke test
        timeout-minutes: 10
        run: python scripts/smoke-test "$WRS_BIN"
      - name: Build the archive, the wheel and the npm package of the server
        run: scripts/build-package dist
      - name: Check that the wheel and the npm package install from their files
        run: |
          dist=$PWD/dist
          cd "$RUNNER_TEMP"
          python -m venv venv
          if [ "$RUNNER_OS" = Windows ]; then commands=venv/Scripts; else commands=venv/bin; fi
          "$commands/python" -m pip install --no-index "$dist"/wrs_server-*.whl
          "$commands/wrs" --version
          echo '{}' >package.json
          npm install --offline --no-audit --no-fund "$dist"/wrs-server-*.tgz
          node_modules/.bin/wrs --version
      - name: Build the image
        if: runner.os == 'Linux'
        env:
          VERSION: ${{ needs.versions.outputs.version }}
        run: |
          sudo scripts/build-image --binary "$WRS_BIN" --source "$REPOSITORY_URL" --output "dist/wrs-$VERSION-$(uname -m)-image.tar"
      - uses: actions/upload-artifact@v6
        with:
          name: part-${{ matrix.target }}
          path: dist
          if-no-files-found: error

  npm:
    needs: [checks, versions]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Build the npm package
        working-directory: clients/js
        run: |
          npm pkg set repository.type=git repository.url="git+$REPOSITORY_URL.git" repository.directory=clients/js
          mkdir -p ../../dist
          npm pack --pack-destination ../../dist
      - name: Build the Python wheel
        run: python3 -m pip wheel --no-deps --wheel-dir dist ./clients/python
      - uses: actions/upload-artifact@v6
        with:
          name: part-npm
          path: dist
          if-no-files-found: error

  checksums:
    needs: [server, npm]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: part-*
          merge-multiple: true
          path: dist
      - name: Compute the checksums
        working-directory: dist
        run: sha256sum wrs[-_]* >SHA256SUMS
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: dist

  # Each destination has its own job, so that a failed one can run again alone. The registries wait for the GitHub release, because
  # their files refer to the source of glibc in it.
  publish-github:
    if: github.event_name == 'push'
    needs: [versions, checksums]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: dist
      - name: Verify the checksums
        working-directory: dist
        run: sha256sum --check SHA256SUMS
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          VERSION: ${{ needs.versions.outputs.version }}
          PRERELEASE: ${{ contains(needs.versions.outputs.version, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$PRERELEASE" \
            --title "wrs $VERSION" --notes "See the [changelog]($REPOSITORY_URL/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  publish-image:
    needs: [versions, publish-github]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: dist
      - name: Verify the checksums
        working-directory: dist
        run: sha256sum --check SHA256SUMS
      - name: Publish the image
        env:
          GH_TOKEN: ${{ github.token }}
          VERSION: ${{ needs.versions.outputs.version }}
          PRERELEASE: ${{ contains(needs.versions.outputs.version, '-') }}
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq buildah
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          buildah login --username "$GITHUB_ACTOR" --password-stdin "${image%%/*}" <<<"$GH_TOKEN"
          buildah manifest create release
          for archive in dist/*-image.tar; do buildah manifest add release "docker-archive:$archive"; done
          # The OCI format would drop the image's health check.
          buildah manifest push --all --format v2s2 release "docker://$image:$VERSION"
          [ "$PRERELEASE" = true ] || buildah manifest push --all --format v2s2 release "docker://$image:latest"

  # npm and PyPI trust this file's name and the job's environment, so there is no stored token. tests/COMPATIBILITY.md has the setup.
  publish-npm:
    if: vars.PUBLISH_NPM == 'true'
    needs: [versions, publish-github]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: npm
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: dist
      - name: Verify the checksums
        working-directory: dist
        run: sha256sum --check SHA256SUMS
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Publish the npm package
        env:
          TAG: ${{ contains(needs.versions.outputs.version, '-') && 'next' || 'latest' }}
        run: npm publish ./dist/wrs-client-*.tgz --access public --tag "$TAG"

  publish-pypi:
    if: vars.PUBLISH_PYPI == 'true'
    needs: publish-github
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: dist
      - name: Verify the checksums
        working-directory: dist
        run: sha256sum --check SHA256SUMS
      - name: Select the wheels
        run: mkdir wheels && mv dist/*.whl wheels
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheels
          # A failed run may have uploaded some of them.
          skip-existing: true
