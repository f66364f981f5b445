# The checks that take too long for every change: full depth, the tests with outside software, the GPU image, and advisories.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # several targets need Debian 12, root and network namespaces
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --shm-size 4g
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    strategy:
      fail-fast: false
      matrix:
        command:
          - TEST_DEPTH=full bash .ci/run
          - make bench-step
          - make bench-timing
          - make fuzz
          - make test-27b DISK_GB=10
          - make test-abi
          - make test-advisories
          - make test-arm
          - make test-cross-encoders
          - make test-engines
          - make test-first-run
          - make test-grpc
          - make test-hf-hub
          - make test-long-step
          - make test-policies
          - make test-ray
          - make test-rollouts
          - make test-run
          - make test-slurm
          - make test-trainers
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run the Python client of the last release
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: free disk space for trainers and engines
        run: rm -rf /unused/android/* /unused/dotnet/*
      - name: install tools
        run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          rustup target add aarch64-unknown-linux-gnu
          scripts/deps.sh build test compare hosts page
      - name: install the tools of the gRPC guide
        if: matrix.command == 'make test-grpc'
        run: |
          apt-get install --yes --no-install-recommends protoc-gen-go protoc-gen-go-grpc golang-google-grpc-dev \
            golang-github-golang-protobuf-1-5-dev
          micromamba create --yes --prefix /opt/grpc --override-channels --channel conda-forge grpcurl go-nocgo nginx
          printf '%s\n' /opt/grpc/bin /opt/grpc/sbin >>"$GITHUB_PATH"
      - run: ${{ matrix.command }}

  gpu-image:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: TARGETS=cuda make images FLAGS="--tag weekly"
      - run: docker run --rm weekly --version

  # GitHub's runners lack cgroup v1. Set the variable KUBE_RUNNER to the label of a runner as in tests/kube/README.md.
  kube:
    if: vars.KUBE_RUNNER != ''
    runs-on: ${{ vars.KUBE_RUNNER }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the last release is built from its commit
      - uses: dtolnay/rust-toolchain@1.95.0
      - run: make test-kube
