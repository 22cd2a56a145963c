# The README's two commands and the slow tests before each merge, and all other tests each night.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  merge:
    name: ${{ matrix.check }} (${{ matrix.python }})
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include:
          - { check: test, python: "3.11" }
          - { check: test, python: "3.12" }
          - { check: test, python: "3.13" }
          - { check: test, python: "3.14" }
          - { check: test-slow, python: "3.13" } # that of Raspberry Pi OS 13
          - { check: test-slow, python: "3.14" }
          - { check: compose, python: "3.14" }
          - { check: upgrade, python: "3.11" }
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases from the history
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: .ci/run ${{ matrix.check }}
        env:
          PYTHON: python

  # Debian's Python is removed from this image, so make must download one.
  only-newest-python:
    runs-on: ubuntu-latest
    container:
      image: python:3.15
      options: --init # reaps the processes that tests orphan
    timeout-minutes: 45
    steps:
      - run: rm -f /usr/bin/python3* && git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - run: make demo OPTIONS=--headless
      - run: make test

  # Each part of `make test-long`, except `arm64`, which needs Debian, and `workflow`, which GitHub itself checks.
  nightly:
    name: ${{ matrix.part }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        part: [agent, broker, cli, features, project, release, other, properties, demos, compose,
               oldest-python, oldest-opencv, tflite-runtime, sklearn, pytorch, tritonclient]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.11
            3.14
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: .ci/run long ${{ matrix.part }}
