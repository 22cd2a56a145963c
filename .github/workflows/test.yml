# The README's two commands with each supported Python, and the slow tests with one.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases from the history
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: sudo apt-get update && sudo apt-get install --yes mosquitto mosquitto-clients nats-server faketime haproxy
      - run: make test PYTHON=python
      - run: make demo
      - run: make test-slow
        if: matrix.python == '3.11'
