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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ~/.cache/fedtrain
        key: test-${{ hashFiles('constraints.txt', 'pyproject.toml', 'devcluster/go/*/go.sum') }}
    - run: make soak MINUTES=60
