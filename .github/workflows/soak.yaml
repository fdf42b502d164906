# Searches for faults with new random cases. The log has the command that repeats each failure.
name: soak
on:
  schedule: [{cron: "17 1 * * *"}]
  workflow_dispatch:
permissions: {contents: read}
jobs:
  soak:
    runs-on: ubuntu-26.04
    timeout-minutes: 120
    container: {image: "python:3.15-trixie", options: --privileged}
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
      with:
        path: ~/.cache/fedtrain
        key: test-${{ hashFiles('constraints.txt', 'pyproject.toml', 'devcluster/go/*/go.sum') }}
    - run: make soak MINUTES=60
