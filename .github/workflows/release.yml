# A release runs what people run: the tests at full depth, `make dist` and `make test-dist` on each platform, and `make images`.
# A tag such as v1.2.3 pushes the images and drafts a release with the packages and the GPU trial.
# A manual run only builds and tests. No timed test runs here, because runners are shared.
name: release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: the tag names the version of the program
        if: github.event_name == 'push'
        run: test "$GITHUB_REF_NAME" = "v$(sed -n 's/^appVersion. //p' helm/assay/Chart.yaml)"

  tests:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    env:
      TEST_DEPTH: full
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the last release is built from its commit
      - uses: dtolnay/rust-toolchain@1.95.0
        with:
          components: clippy, rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19.0,cargo-nextest@0.9.132
      - run: bash .ci/run
      - run: make test-upgrade

  packages:
    needs: version
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # if an untested platform fails, the release only lacks its packages
    continue-on-error: ${{ matrix.untested }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: linux-x86_64, runner: ubuntu-24.04, checks: wheel cuda, untested: false }
          - { platform: linux-aarch64, runner: ubuntu-24.04-arm, checks: wheel cuda, untested: true }
          - { platform: macos-arm64, runner: macos-15, checks: wheel, untested: true }
    steps:
      - uses: actions/checkout@v5
      - uses: dtolnay/rust-toolchain@1.95.0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - run: REGISTRY="ghcr.io/$(tr '[:upper:]' '[:lower:]' <<<"$GITHUB_REPOSITORY_OWNER")" make dist
      - run: make test-dist CHECKS="${{ matrix.checks }}"
      - name: keep the client and the chart of one platform, because they are the same on all
        if: matrix.platform != 'linux-x86_64'
        run: rm -r dist/client dist/*.tgz
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.platform }}
          path: dist
          if-no-files-found: error

  gpu-trial:
    needs: version
    runs-on: ubuntu-24.04
    # rented machines often have an older glibc than the runner
    container: rust:1.95.0-bookworm
    timeout-minutes: 90
    env:
      PIP_BREAK_SYSTEM_PACKAGES: "1"
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-pip
      - run: tests/gpu/archive.sh --release
      - uses: actions/upload-artifact@v6
        with:
          name: packages-gpu-trial
          path: target/gpu-trial.tar.xz
          if-no-files-found: error

  images:
    needs: [tests, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    strategy:
      matrix:
        target: [cpu, cuda]
    steps:
      - uses: actions/checkout@v5
      - name: build
        run: TARGETS=${{ matrix.target }} REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" make --silent images | tee "$RUNNER_TEMP/images"
        shell: bash
      - name: start
        run: docker run --rm "$(tail -n 1 "$RUNNER_TEMP/images")" --version
      - name: push
        if: github.event_name == 'push'
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          docker push "$(tail -n 1 "$RUNNER_TEMP/images")"

  draft:
    if: github.event_name == 'push'
    needs: [packages, gpu-trial, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          path: dist
          merge-multiple: true
      - name: draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        working-directory: dist
        run: |
          mv client/* . && rmdir client
          sha256sum -- * >../SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag -- * ../SHA256SUMS
