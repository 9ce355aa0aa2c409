# This workflow has not run on GitHub yet, and nothing was ever run on macOS or Windows.
# actionlint checks this file (tests/test_workflow.py).
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  all-tests:
    name: Linux, first tier
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # .ci/run installs Debian's packages, and its tests mount file systems and attach strace.
    container:
      image: python:3.11-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests/releases takes the code of each release from git.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - name: Let root use git in the checkout of another user
        run: git config --global --add safe.directory "$PWD"
      - run: .ci/run

  fast-tests:
    name: Linux, Python ${{ matrix.python }}
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make demo test

  packages:
    name: Linux, source distribution and wheel
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.11
            3.12
            3.13
            3.14
            3.15
      # The jobs above run `make test` with each Python.
      - run: make release-check ARGS='--part wheel'

  macos:
    name: macOS
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make demo test
      - run: .venv/bin/python -m pytest -q -m 'processes and not second_tier' tests/releases --ignore tests/releases/test_old_examples.py
      - run: make release-check ARGS='--part wheel --python python3 --versions newest'

  windows:
    name: Windows
    runs-on: windows-latest
    timeout-minutes: 30
    env:
      PYTHONUTF8: "1" # Some tests read files without naming the encoding.
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Install liferaft and the tools of the fast tests
        run: |
          python -m pip install --upgrade 'pip>=25.1'
          python -m pip install -c constraints.txt -e '.[all]' --group test
      # The other directories have tests that use signals, fork or Unix sockets.
      - name: Test Raft, clients, servers and the simulator
        run: >-
          python -m pytest -q -m 'not slow and not processes'
          tests/http tests/interceptors tests/raft tests/releases tests/testing/sim tests/vectors
          tests/rpc/context tests/rpc/protocol tests/rpc/schema tests/tools/check tests/tools/sim
      - run: python examples/bank/bank.py --seeds 5
      - run: liferaft demo
